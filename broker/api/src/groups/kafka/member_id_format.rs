//! The text of the member IDs of the classic protocol. As in Kafka, an ID begins with the member's instance ID or
//! client ID, because the clients' assignors sort the members by their IDs.

use engine::metadata::feature_level;
use uuid::Uuid;
use uuid::fmt::Hyphenated;
use wire::ids::MemberId;

use crate::groups::ConsumerGroupLayer;

/// Formats the member IDs of one response.
#[derive(Debug, Clone, Copy)]
pub struct ClassicMemberIdFormat {
    has_prefix: bool,
}

impl ClassicMemberIdFormat {
    /// Returns the ID as Kafka clients see it.
    #[must_use]
    pub fn format(self, prefix: &str, id: MemberId) -> String {
        if self.has_prefix { format!("{prefix}-{id}") } else { id.to_string() }
    }
}

impl ConsumerGroupLayer {
    /// Returns the format that every broker of the cluster can parse.
    #[must_use]
    pub fn classic_member_id_format(&self) -> ClassicMemberIdFormat {
        let level = self.access.deps().metadata.image().feature_level;
        ClassicMemberIdFormat { has_prefix: level >= feature_level::MEMBER_ID_PREFIXES }
    }
}

/// Returns the UUID of a member ID with or without a prefix.
pub(super) fn parse_uuid(text: &str) -> Option<Uuid> {
    let suffix = text.len().checked_sub(Hyphenated::LENGTH).and_then(|start| text.split_at_checked(start));
    let uuid = suffix.filter(|(prefix, _)| prefix.ends_with('-')).map_or(text, |(_, uuid)| uuid);
    Uuid::try_parse(uuid).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_parse_whatever_the_prefix_is() {
        let id = MemberId(Uuid::from_u128(7));
        for prefix in ["", "-", "é", "consumer-billing-1", &Uuid::max().to_string()] {
            for has_prefix in [false, true] {
                assert_eq!(parse_uuid(&ClassicMemberIdFormat { has_prefix }.format(prefix, id)), Some(id.0));
            }
        }
        for text in [String::new(), format!("consumer{id}"), format!("{}x", "é".repeat(30))] {
            assert_eq!(parse_uuid(&text), None, "{text}");
        }
    }
}

//! Selects the options of a source queue that the target cluster can store.

use api::QueueSettings;
use engine::metadata::feature_level;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

/// Removes the options that a cluster at feature level `level` cannot store, so that the rest of the queue can still
/// be copied. The error names a removed option.
pub(crate) fn remove_unavailable(
    options: &mut pb::QueueOptions,
    level: u32,
    has_topic: impl Fn(&str) -> bool,
) -> Result<(), ApiError> {
    let unsupported = |option: &str| {
        let message = format!("the copy lacks its {option} until the target cluster's upgrade is finalized");
        Err(ApiError::new(ErrorCode::NotSupported, message))
    };
    let mut result = Ok(());
    if level < feature_level::DELIVERY_LOG && options.log_topic.take().is_some() {
        result = unsupported("log topic");
    }
    if let Some(topic) = options.log_topic.take_if(|topic| !has_topic(topic.as_str())) {
        let message = format!(
            "the copy lacks its log topic {topic:?}; mirror the topic, or create it in the target cluster"
        );
        result = Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    if level < feature_level::QUEUE_RATES && options.rate.take().is_some() {
        result = unsupported("rate limit");
    }
    result
}

/// Returns true if `settings` has exactly these options.
pub(crate) fn are_applied(options: &pb::QueueOptions, settings: &QueueSettings) -> bool {
    options.rate == settings.rate.map(|rate| rate.to_string()) && options.log_topic == settings.log_topic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_options_are_removed_and_reported() {
        let kept = |level, has_topic: bool| {
            let mut options = pb::QueueOptions::default();
            (options.rate, options.log_topic) = (Some("5/m".into()), Some("log".into()));
            let error = remove_unavailable(&mut options, level, |_| has_topic).err().map(|error| error.code);
            (options.rate.is_some(), options.log_topic.is_some(), error)
        };
        let level = feature_level::DELIVERY_LOG;
        assert_eq!(kept(level, true), (true, true, None));
        assert_eq!(kept(level, false), (true, false, Some(ErrorCode::InvalidRequest)));
        assert_eq!(kept(level - 1, true), (false, false, Some(ErrorCode::NotSupported)));
    }
}

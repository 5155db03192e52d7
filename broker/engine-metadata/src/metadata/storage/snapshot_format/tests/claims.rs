//! Goal: claims are atomic, bounded, and round-trip through snapshots in a stable format.

use super::*;
use crate::metadata::claim::{ClaimBatch, ClaimKind};

fn batch(owner: &str, users: std::ops::Range<u32>) -> ClaimBatch {
    let resources = users.map(|number| ClaimKind::User.named(&format!("{number:06}"))).collect();
    ClaimBatch { owner: owner.to_owned(), resources }
}

#[test]
fn claims_round_trip_in_a_stable_format() {
    let mut applied = sample_state();
    let (index, before) = (applied.state.image().version, applied.encode_snapshot().unwrap());
    applied.state.apply(index, &Command::ClaimResources(batch("o", 0..5_001))).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    let part = codec::take_part(&mut &bytes[before.len()..]).unwrap();
    assert_eq!((part.kind, part.decode::<Vec<Claim>>().unwrap().len()), (21, 5_001));
    assert!(bytes.ends_with(b"\x03\x06005000\x01o\x00"));
    applied.state.apply(index, &Command::ReleaseResources(batch("o", 0..5_001))).unwrap();
    assert_eq!(applied.encode_snapshot().unwrap(), before);

    let resources = ClaimKind::ALL.map(|kind| kind.named(&kind.name()[..2])).to_vec();
    let claim = Command::ClaimResources(ClaimBatch { owner: "o".to_owned(), resources });
    let entry = encode_commands(&[claim, Command::ReleaseResources(batch("o", 0..0))]).unwrap();
    let golden =
        b"\x2b\x01o\x07\x00\x02to\x01\x02qu\x02\x02su\x03\x02us\x04\x02ac\x05\x02qu\x06\x02cr\x2c\x01o\x00";
    assert!(entry.ends_with(golden), "{entry:?}");
}

#[test]
fn rejected_claims_change_nothing() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::ClaimResources(batch("a", 1..2)));
    cluster.apply_ok(Command::ReleaseResources(batch("b", 1..2)));
    for (rejected, expected) in
        [(batch("b", 0..3), "user 000001 belongs to the owner \"a\""), (batch("a", 0..200_001), "200000")]
    {
        let error = cluster.apply(Command::ClaimResources(rejected)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(cluster.state.image().claims.len(), 1);
    }
    cluster.apply_ok(Command::ReleaseResources(batch("a", 1..2)));
    cluster.apply_ok(Command::ClaimResources(batch("b", 0..3)));
}

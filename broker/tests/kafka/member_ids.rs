//! Tests the IDs of members that use the classic group protocol. Clients' assignors sort the members by these IDs.

use bytes::{Buf as _, Bytes};

use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::{self, start_with};

const JOIN_GROUP: i16 = 11;
const HEARTBEAT: i16 = 12;
const LEAVE_GROUP: i16 = 13;
const SYNC_GROUP: i16 = 14;
const DESCRIBE_GROUPS: i16 = 15;

const MEMBER_ID_REQUIRED: i16 = 79;

const ZERO: &[u8] = &0_i32.to_be_bytes();
const ONE: &[u8] = &1_i32.to_be_bytes();
const TIMEOUT_MS: &[u8] = &300_000_i32.to_be_bytes();
const NULL_STRING: &[u8] = &(-1_i16).to_be_bytes();
/// The name of the group and of its protocol.
const NAME: &[u8] = &[0, 1, b'n'];

fn read_string(bytes: &mut Bytes) -> String {
    let length = usize::from(bytes.get_u16());
    String::from_utf8(bytes.split_to(length).to_vec()).unwrap()
}

struct JoinResponse {
    error: i16,
    generation: [u8; 4],
    leader: String,
    member: String,
    /// The encoded list of members.
    members: Bytes,
}

async fn join(client: &mut RawKafkaClient, member: &str, instance: &[u8]) -> JoinResponse {
    let member = encode_string(member);
    let request = [NAME, TIMEOUT_MS, TIMEOUT_MS, &member, instance, NAME, ONE, NAME, ZERO].concat();
    let mut response = client.call_as("billing-7", JOIN_GROUP, 5, &request).await.slice(4..);
    let (error, generation) = (response.get_i16(), response.get_i32().to_be_bytes());
    let [_protocol, leader, member] = [(); 3].map(|()| read_string(&mut response));
    JoinResponse { error, generation, leader, member, members: response }
}

/// Requires that every request accepts or returns the ID with which the only member of the group has joined.
async fn assert_id_is_used_throughout(client: &mut RawKafkaClient, joined: JoinResponse) {
    let id = encode_string(&joined.member);
    assert_eq!((joined.error, &joined.leader), (0, &joined.member));
    assert!(joined.members.starts_with(&[ONE, &id].concat()), "{:?}", joined.members);
    let (member, assignment) = ([NAME, &joined.generation, &id].concat(), [ONE, b"a"].concat());
    let synced = client.call(SYNC_GROUP, 0, &[&member, ONE, &id, &assignment].concat()).await;
    assert_eq!(synced, [&[0, 0], &assignment[..]].concat());
    assert_eq!(client.call(HEARTBEAT, 0, &member).await.get_i16(), 0);
    let described = client.call(DESCRIBE_GROUPS, 0, &[ONE, NAME].concat()).await;
    assert!(described.windows(id.len()).any(|window| window == id), "{described:?}");
    assert_eq!(client.call(LEAVE_GROUP, 0, &[NAME, &id].concat()).await.get_i16(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_id_begins_with_the_instance_id_or_else_the_client_id() {
    let mut config = support::config();
    config.groups.initial_rebalance_delay_ms = 0;
    let broker = start_with(config).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let offered = join(&mut client, "", NULL_STRING).await;
    assert_eq!(offered.error, MEMBER_ID_REQUIRED);
    assert!(offered.member.starts_with("billing-7-"), "{}", offered.member);
    let joined = join(&mut client, &offered.member, NULL_STRING).await;
    assert_eq!(joined.member, offered.member);
    assert_id_is_used_throughout(&mut client, joined).await;

    let joined = join(&mut client, "", &encode_string("pod-é")).await;
    assert!(joined.member.starts_with("pod-é-"), "{}", joined.member);
    assert_id_is_used_throughout(&mut client, joined).await;
    broker.stop().await;
}

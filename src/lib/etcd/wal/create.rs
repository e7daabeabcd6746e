//! Writes the log and the Raft snapshot of a new cluster with one member, for a machine that has no
//! etcdutl.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use prost::Message;
use serde_json::{Value, json};

use super::frame::{Record, crc32c};
use super::proto::{
    CRC, ConfState, ENTRY, ENTRY_CONF_CHANGE, HARD_STATE, HardState, METADATA, Metadata, SNAPSHOT,
    SnapshotRecord,
};
use super::segment::Owner;

/// The term and the index of the only entry, and of the snapshot that includes it.
pub const FIRST: u64 = 1;

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
struct NewEntry {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    #[prost(uint64, required, tag = "3")]
    index: u64,
    #[prost(message, required, tag = "4")]
    change: AddVoter,
}

/// `raftpb.ConfChange`, whose default type adds a voter.
#[derive(Clone, PartialEq, Message)]
struct AddVoter {
    #[prost(int32, required, tag = "2")]
    kind: i32,
    #[prost(uint64, required, tag = "3")]
    node: u64,
    #[prost(string, required, tag = "4")]
    member: String,
}

/// The member as etcd stores it, in the log and in the database.
#[must_use]
pub fn stored_member(owner: Owner, name: &str, peer_urls: &[String]) -> String {
    json!({"id": owner.member.0, "peerURLs": peer_urls, "name": name}).to_string()
}

/// Creates `wal` in the directory `member`, and a file in its `snap`, as etcdutl does. The database
/// must list the member, and have [`FIRST`] as its consistent index. Without the snapshot, a member
/// that joins would be sent the log alone, and have none of the keys.
///
/// # Errors
/// When the log exists, or the file system fails.
pub fn create(member: &Path, owner: Owner, name: &str, peer_urls: &[String]) -> io::Result<()> {
    let node = owner.member.0;
    let change = AddVoter { kind: 0, node, member: stored_member(owner, name, peer_urls) };
    let entry = NewEntry { kind: ENTRY_CONF_CHANGE, term: FIRST, index: FIRST, change };
    let voters = ConfState { voters: vec![node] }.encode_to_vec();
    let position = SnapshotRecord { index: FIRST, term: FIRST }.encode_to_vec();
    let records = [
        (CRC, Vec::new()),
        (METADATA, Metadata { node_id: node, cluster_id: owner.cluster.0 }.encode_to_vec()),
        // Index 0 and term 0, which etcd 3.7 wants written out.
        (SNAPSHOT, vec![0x08, 0, 0x10, 0]),
        (ENTRY, entry.encode_to_vec()),
        (HARD_STATE, HardState { term: FIRST, vote: node, commit: FIRST }.encode_to_vec()),
        (SNAPSHOT, [position, field(3, &voters)].concat()),
    ];
    let mut log = Vec::new();
    let mut crc = 0;
    for (kind, data) in records {
        crc = crc32c(crc, &data);
        log.extend(Record { kind, crc, data }.frame());
    }
    std::fs::create_dir(member.join("wal"))?;
    write(&member.join("wal"), 0, "wal", &log)?;

    // `raftpb.Snapshot` with its `SnapshotMetadata`, inside of `snappb.Snapshot`.
    let metadata = [field(1, &voters), number(2, FIRST), number(3, FIRST)].concat();
    let store = v2_store(node, peer_urls).to_string();
    let snapshot = [field(1, store.as_bytes()), field(2, &metadata)].concat();
    let file = [number(1, crc32c(0, &snapshot).into()), field(2, &snapshot)].concat();
    write(&member.join("snap"), FIRST, "snap", &file)
}

/// The v2 store of the Raft snapshot, from which etcd 3.5 takes the members.
fn v2_store(node: u64, peer_urls: &[String]) -> Value {
    let mut path = format!("/0/members/{node:x}/raftAttributes");
    let mut tree = json!({"Path": path, "Value": json!({"peerURLs": peer_urls}).to_string()});
    while let Some((parent, name)) = path.rsplit_once('/') {
        let children = match parent {
            "" => json!({name: tree, "1": {"Path": "/1", "Children": {}}}),
            _ => json!({name: tree}),
        };
        tree = json!({"Path": if parent.is_empty() { "/" } else { parent }, "Children": children});
        path = parent.to_owned();
    }
    json!({"Root": tree, "CurrentVersion": 2})
}

fn field(tag: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::bytes::encode(tag, &content.to_vec(), &mut bytes);
    bytes
}

fn number(tag: u32, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::uint64::encode(tag, &value, &mut bytes);
    bytes
}

fn write(dir: &Path, index: u64, extension: &str, content: &[u8]) -> io::Result<()> {
    let mut file = File::create_new(dir.join(format!("{index:016x}-{index:016x}.{extension}")))?;
    file.write_all(content)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

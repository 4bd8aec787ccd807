//! The storage snapshots that `wukongim backup` reads (docs/operations/backup.md).
//!
//! The checksum of a [`SnapshotInfo`] covers its postcard encoding, so the order of the fields is part of the format.

use crate::Status;
use crate::input::{Base64, Required};
use crate::operation::operations;
use crate::response::{OtherResponse, Untyped};
use crate::restore::RestoreHistory;
use serde::{Deserialize, Serialize};

operations! {
    /// Opens a snapshot of the current data on all nodes. Used by `wukongim backup`.
    ///
    /// Without a manager token, only local requests are accepted.
    BeginBackup: Post "/backup/begin" (()) -> SnapshotInfo {
        access: BackendOnly,
        format: Unparsed,
    }

    /// Reads rows from an open snapshot. Used by `wukongim backup`.
    ReadBackup: Post "/backup/read" (ReadBackupRequest) -> Untyped {
        access: BackendOnly,
        other_responses: &[OtherResponse::bytes(200, "application/octet-stream")],
        example: r#"{"snapshot":"5f0c1e9a7b3d4c2e","node_id":1001,"ranges":"AA=="}"#,
    }

    /// Closes a snapshot. Used by `wukongim backup`.
    EndBackup: Post "/backup/end" (EndBackupRequest) -> Status {
        access: BackendOnly,
        example: r#"{"snapshot":"5f0c1e9a7b3d4c2e"}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ReadBackupRequest {
    /// The snapshot ID that `/backup/begin` returned.
    pub snapshot: Required,
    /// The ID of the node to read from.
    #[schema(minimum = 1, maximum = 65535)]
    pub node_id: u64,
    /// The ranges to read, encoded as Base64. The format can change between server versions.
    #[schema(value_type = String, format = Byte, min_length = 1)]
    pub ranges: Base64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EndBackupRequest {
    /// The snapshot ID that `/backup/begin` returned.
    pub snapshot: Required,
}

/// The response to `POST /backup/begin`.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct SnapshotInfo {
    /// The random name that identifies the snapshot in later requests.
    pub snapshot: String,
    /// The server's version and backup format.
    pub version: String,
    /// The properties of the data.
    pub data: DataInfo,
    /// The stores that opened the snapshot, encoded as Base64. The format can change between server versions.
    #[schema(value_type = String, format = Byte)]
    pub layout: Base64Bytes,
    /// The CRC-32 of the other fields, which detects corruption in transit.
    pub checksum: u32,
}

/// The properties of the backed-up data that are not in the database.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct DataInfo {
    /// The cluster id in hex. A standalone node also has a cluster id.
    pub cluster: String,
    /// The time of the snapshot, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The node that has provided these properties. A backup prefers its replicas.
    #[schema(value_type = u16)]
    pub node_id: NodeId,
    /// The contents of the `PLUGINS` file, or `None` if the file does not exist.
    #[schema(required)]
    pub plugins: Option<String>,
    /// The effect of the restores that the data has gone through.
    pub restore_history: RestoreHistory,
}

/// The ID of a node.
#[derive(Serialize, Deserialize)]
pub struct NodeId(pub u16);

/// Bytes, as their Base64 text.
#[derive(Serialize, Deserialize)]
pub struct Base64Bytes(pub String);

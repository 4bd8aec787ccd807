//! The effects of restores from a backup (http-api 21.7).

use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the restore epoch, which increases each time the data is restored from a backup.
    GetRestoreEpoch: Get "/restore" (()) -> RestoreEpoch {
        access: BackendOnly,
    }
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct RestoreEpoch {
    /// Equal on all nodes. 0 if the data was never restored. Otherwise all responses have it in `X-Restore-Epoch`.
    pub restore_epoch: u64,
    /// The total number of seqs that restores have skipped in a new channel, which starts at the next seq.
    pub skipped_seqs: u64,
}

/// The combined effect of all restores that the data has gone through. Both values are 0 if there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RestoreHistory {
    /// The *restore epoch*, which increases with every restore.
    pub epoch: u64,
    /// The total number of seqs that the restores skipped in a new channel.
    pub skipped_seqs: u64,
}

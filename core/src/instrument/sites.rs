//! The places at which the simulator injects an outcome that is rare but legal, like FoundationDB's `BUGGIFY`.

/// Declares [`Site`] from the name, [`Site::is_disruptive`] and [`Site::interval`] of each site.
macro_rules! sites {
    ($($(#[$doc:meta])* $name:ident = $is_disruptive:ident $interval:literal,)*) => {
        /// A place in the core at which a rare outcome can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Site {
            $($(#[$doc])* $name,)*
        }

        impl Site {
            /// All sites with their names.
            pub const ALL: &[(Self, &str)] = &[$((Self::$name, stringify!($name)),)*];

            /// The sum of the bits of the disruptive sites.
            pub const DISRUPTIVE: u64 = 0 $(| if $is_disruptive { Self::$name.bit() } else { 0 })*;

            /// Returns the mean number of opportunities until the site fires for the first time.
            pub(super) const fn interval(self) -> u64 {
                [$($interval,)*][self as usize]
            }
        }
    };
}

const DISRUPTIVE: bool = true;
const HARMLESS: bool = false;

// Scenario files select sites by position, so a new site goes at the end.
sites! {
    /// A slot rejects a proposal, as during a leadership transfer that later fails.
    ProposalRejected = DISRUPTIVE 2,
    /// A command is applied, but its proposer gets an unknown outcome.
    OutcomeUnknown = DISRUPTIVE 2,
    /// A leader resigns while its slot has uncommitted entries.
    ResignedBeforeCommit = DISRUPTIVE 16,
    /// A leadership confirmation times out.
    ConfirmationFailed = DISRUPTIVE 4,
    /// A whole load fails.
    LoadFailed = DISRUPTIVE 4,
    /// One query of a load fails.
    QueryFailed = DISRUPTIVE 8,
    /// The write queue is full until the next input.
    WriteQueueFull = DISRUPTIVE 4,
    /// A leader rejects a request of another shard as busy.
    RequestRejected = DISRUPTIVE 4,
    /// A leader serves a request, but the response does not fit into the link.
    ResponseDropped = DISRUPTIVE 4,
    /// A link drops a Raft message.
    RaftMessageDropped = DISRUPTIVE 4,
    /// A leader ignores a lease request.
    LeaseWithheld = DISRUPTIVE 2,
    /// A slot compacts all applied entries, so that a follower that lags needs a snapshot.
    LogCompacted = DISRUPTIVE 1,
    /// A follower discards the snapshot that it is downloading, and starts again.
    SnapshotRestarted = DISRUPTIVE 2,
    /// A lease expires early.
    LeaseExpired = HARMLESS 16,
    /// A page of background work has only one row.
    PageShortened = HARMLESS 2,
    /// A turn ends after one event.
    TurnShortened = HARMLESS 4,
    /// A channel quiesces before its idle timeout.
    ChannelQuiesced = HARMLESS 2,
    /// A channel is evicted before its idle timeout.
    ChannelEvicted = HARMLESS 1,
    /// A channel drops its cached permissions and members.
    ChannelCachesDropped = HARMLESS 2,
    /// A shard drops its cached data about a user.
    ContactCacheDropped = HARMLESS 4,
    /// A channel writes its head row before that is due.
    HeadWritten = HARMLESS 2,
    /// A read stops waiting for the head rows of the other voters.
    HeadRequestTimedOut = HARMLESS 3,
    /// A bulk sync pass is abandoned and starts again.
    PassRestarted = HARMLESS 32,
    /// A bulk sync request is served, but its response is lost.
    SyncResponseLost = HARMLESS 16,
    /// A bulk sync job is abandoned after one of its storage operations.
    SyncJobAbandoned = HARMLESS 32,
    /// The target of a copy rejects the part of one channel.
    CopyRejected = HARMLESS 2,
    /// A slot rejects a membership change.
    ConfigChangeRejected = HARMLESS 2,
    /// The target of a copy rejects a whole chunk, as with a full write queue.
    ChunkRejected = HARMLESS 1,
    /// A leader replaces a snapshot of which the follower has staged two chunks, as after a timeout.
    SnapshotReplaced = HARMLESS 1,
    /// A link loses one of several pages of a push, and the channel stops using that route, as in a leader change.
    PushPageLost = DISRUPTIVE 8,
    /// The outbox evicts a finished entry, as if its target slots had stalled instead of responding.
    OutboxEvicted = HARMLESS 2,
    /// The outbox cancels a rescan, as if its target slots had stalled again.
    RescanCanceled = HARMLESS 1,
    /// A shard has no message IDs until its next reservation is durable.
    MessageIdsUsedUp = DISRUPTIVE 4,
    /// The queue of the interceptors is full.
    InterceptQueueFull = DISRUPTIVE 1,
    /// The queue of deliveries to a remote owner, or a channel's share of its reserve, is full.
    OwnerQueueFull = DISRUPTIVE 1,
    /// The queue of a stream is full, or its oldest event has waited too long.
    StreamQueueFull = DISRUPTIVE 2,
    /// A user authority has too many logins in progress.
    LoginQueueFull = DISRUPTIVE 1,
    /// A shard has its maximum number of connections.
    ConnTableFull = DISRUPTIVE 2,
    /// The table of SEND gaps is full. The SENDs before a gap then also fail, and need another attempt.
    SendGapsFull = DISRUPTIVE 1,
    /// A read caches a small row of deletions as if it were large.
    DeletionsCached = HARMLESS 1,
    /// A round of hook tasks is spread over its whole length, as at a high message rate.
    HookRoundSpread = HARMLESS 1,
    /// A hook task moves from its batch to a row of its own before its first call.
    HookTaskUnbatched = HARMLESS 4,
}

impl Site {
    /// The sum of the bits of the disruptive sites that few runs reach. The simulator enables them for longer
    /// than other disruptive sites, so each fires only a few times per shard.
    pub const RARE: u64 = Self::PushPageLost.bit();

    /// Returns the bit that selects this site.
    #[must_use]
    pub const fn bit(self) -> u64 {
        1 << self as u32
    }

    /// Returns whether the site can fail or delay a request. Clients must not notice the other sites.
    #[must_use]
    pub const fn is_disruptive(self) -> bool {
        Self::DISRUPTIVE & self.bit() != 0
    }
}

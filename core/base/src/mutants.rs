//! Deliberate bugs (mutants) for `make mutants`. Each mutant breaks one rule, and the simulator must detect it.
//! docs/reference/glossary.md defines the terms in their descriptions.
//!
//! Without the `mutants` feature, every check for a mutant is `false` at compile time.
//!
//! A mutant must be written on its own lines, so that deleting these lines leaves the correct code. Two forms are
//! allowed:
//!
//! ```text
//! // Form 1: replace a value. Computing the wrong value must be cheap and must never panic.
//! let keep = record.is_new();
//! let keep = ctx.mutate(Mutant::X, keep, true);
//!
//! // Form 2: do something different or additional. An `else` branch is not allowed.
//! if ctx.has_mutant(Mutant::Y) {
//!     return;
//! }
//! ```
//!
//! `make tidy` rejects any other form. Instead of `ctx`, a Raft replica uses its `config`, and a channel's `Controller`
//! uses `self`.
//!
//! The arrays [`Mutant::SINGLE_NODE`], [`Mutant::CLUSTER`] and [`Mutant::RETENTION`] list the mutants that random
//! simulation runs detect. Any other [`Mutant`] has an effect too rarely for that, and has a dedicated test instead,
//! usually in `core/tests/core/cluster/`.

/// A deliberate bug in a shard. Each variant describes the wrong behavior.
///
/// The simulator names the invariant that must detect each mutant (docs/internals/simulation.md).
///
/// The descriptions use these terms:
///
/// - The *head row* summarizes a channel's log on one replica. A channel is *dirty* if its head row may be out of date.
/// - A *push* carries messages to the slots of their recipients. A message is *distributed* when its pushes are
///   complete.
/// - The *owner* of a connection is the shard that holds its socket. *Credit* permits a shard to send to another shard.
/// - An *audience* restricts a message to some users. A *command* is a message with `sync_once`, unless it is called a
///   *slot command*, which is an entry in a slot's log.
/// - *Events* update a message that was already sent. A *lane* is one sequence of events, and a *delta* appends text to
///   it.
/// - To *evict* is to unload from memory. To *prune* is to remove the rows of deleted messages from a replica.
/// - A *receiver* is a target of hook calls, such as a webhook. A *feed* is one kind of hook item for one receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// An append counts as durable as soon as its write starts.
    AckOnPersistStart,
    /// The operations that wait for a write batch are completed as soon as the previous batch completes.
    WaitersCompletedByPreviousBatch,
    /// Stored deduplication rows are not consulted, so a resend after a restart or an eviction counts as a new message.
    DedupTailNotRebuilt,
    /// A miss in the deduplication cache is treated as a new message.
    DedupCacheMissTreatedAsNew,
    /// A reactivated channel resumes at the end recorded in its head row and ignores later log entries.
    SeqReusedAfterRestart,
    /// Message ids are allocated without regard to the block that the previous process reserved.
    IdBlockNotReserved,
    /// A SEND that waits for a deduplication lookup never gets a SENDACK.
    SendackDroppedOnPark,
    /// The connection that sent a message also receives it.
    RecvToOrigin,
    /// A user's `whitelist_only` flag applies only if allow lists are enabled globally.
    WhitelistOnlyNeedsGlobalSetting,
    /// An API message that requests permission checks (`check`) is accepted although its sender is banned.
    CheckedSendIgnoresBan,
    /// A message with an audience is pushed to all members if it shares a push with a preceding message that has no
    /// audience.
    AudienceMessagePushedToAll,
    /// A message with an audience does not trigger an immediate write of the head row.
    AudienceHeadWriteDelayed,
    /// The events of a message with an audience are sent to all members.
    EventsIgnoreAudience,
    /// Only the first page of the audience index is read, so later messages never count as hidden.
    AudienceIndexFirstPageOnly,
    /// A lookup returns a message although the viewer is not in its audience.
    FindReturnsHidden,
    /// A read on behalf of a user who is not a member returns the channel's messages.
    NonMemberReads,
    /// Setting the unread count includes messages that are hidden from the user.
    SetUnreadCountsHidden,
    /// Log truncation leaves the truncated entries in the audience index.
    TruncateKeepsAudience,
    /// A RECVACK does not remove its message from the retry queue.
    RecvackIgnored,
    /// The `distributed` watermark advances when a push is sent instead of when it is accepted.
    DistributedOnSend,
    /// A push is dropped if no credit is available for its target shard.
    PushDroppedWithoutCredit,
    /// A row that was read from disk is used although a newer version was applied and then evicted from the cache
    /// during the read.
    StaleLoadAfterEviction,
    /// A request that a former slot leader rejected is resent to that shard without limit.
    RedirectLoop,
    /// A node shuts down without transferring its slots.
    ShutdownWithoutTransfer,
    /// A link between two nodes that was reset on purpose counts as lost, which triggers needless elections.
    LinkResetStartsElection,
    /// A new slot leader activates all dirty channels at once, which delays SENDs.
    DirtyActivationUnthrottled,
    /// A new slot leader recovers only the channels that are dirty on its own disk.
    OnlyLocalDirtyChannelsRecovered,
    /// A deduplication key found in the log is cached although its entry is not committed.
    UncommittedDedupKeyCached,
    /// A channel leader that does not lead the channel's slot pushes messages anyway, using the member list in its
    /// local replica of the slot.
    NonColocatedLeaderPushes,
    /// A request to a slot leader is neither retried nor rejected when that leader is lost.
    LeaderRequestLost,
    /// A slot leader serves a read without confirming its leadership.
    UnconfirmedRead,
    /// A write with an unknown outcome is retried at the next leader.
    UnknownWriteRetried,
    /// Log truncation leaves the deduplication rows of the truncated entries.
    TruncateKeepsDedupRows,
    /// A follower does not write deduplication rows.
    FollowerIndexMissing,
    /// A reloaded replica does not rebuild each sender's last seq from the entries after the head row.
    SendersNotRebuilt,
    /// A leader keeps its pending acks after losing leadership, and sends them when any entry commits at their index.
    PendingAckSurvivesLeadershipLoss,
    /// A change of a send ban reaches connections on other nodes only at their next login.
    RemoteSendBanDelayed,
    /// A SEND whose leader was lost is retried with a different `client_msg_no`.
    ResendChangesClientMsgNo,
    /// A SEND is forwarded twice.
    ForwardTwice,
    /// SENDs are retried in reverse order.
    RetriesOutOfOrder,
    /// A forwarded SEND is accepted although an earlier SEND was not accepted. A retry of the earlier SEND then arrives
    /// out of order.
    SendAcceptedAfterGap,
    /// SENDs that are queued behind a SEND rejected with `RateLimit` are retried without limit.
    RetryLoopAfterRateLimit,
    /// A new leader does not redeliver messages that were committed but not distributed.
    RedeliverySkipped,
    /// The owner of a connection accepts deliveries from a former leader of the user's slot.
    OldAuthorityDelivers,
    /// A push is acknowledged before the owners of the target connections have received it.
    AcceptedBeforeOwner,
    /// While one slot accepts no pushes, a channel stops pushing to all other slots.
    BlockedSlotStallsAllPushes,
    /// A new slot leader delivers pushes before the owners have reported their connections (the presence resync).
    PushSkipsResyncWait,
    /// A push that cannot be sent to a slot immediately is never sent to that slot.
    DeferredPushLost,
    /// An evicted follower is reloaded only by a message that starts a new epoch.
    EvictedFollowerNotReloaded,
    /// A reloaded replica numbers its fetches from 1 again.
    FetchSeqResetOnReload,
    /// A deduplication lookup reads only locally durable entries and misses committed entries that are not durable yet.
    CommitTreatedAsDurable,
    /// A slot snapshot contains rows that are newer than its base position.
    SnapshotNewerThanBase,
    /// Only the first chunk of a slot snapshot is stored.
    SnapshotFirstChunkOnly,
    /// The node that bootstraps a cluster assumes that every joining node has promised to join.
    ///
    /// No shards exist during bootstrap, so `core/store/tests/store/bootstrap.rs` detects this mutant.
    BootstrapWithoutJoinPromise,
    /// A later leader of the cluster slot stores its own settings as a new revision.
    NewLeaderOverwritesSettings,
    /// The cluster slot is replicated only to its voters, not to its learners.
    ClusterSlotSkipsLearners,
    /// A node serves without checking its configuration against the stored cluster state.
    ServesWithoutAdmission,
    /// A replica keeps using its old log after the channel was deleted and recreated. See also
    /// [`RaftMutant::GenerationShared`].
    OldGenerationLogReused,
    /// A change is acknowledged while another node may still use the old value: that node has not invalidated its
    /// cache, and its lease has not expired.
    ChangeAckedBeforeLeaseExpiry,
    /// A new slot leader does not wait for the leases of the previous leader to expire.
    NewLeaderSkipsLeaseWait,
    /// A lease between two nodes starts when the response arrives instead of when the request was sent.
    NodeLeaseStartsAtResponse,
    /// A read of a quiesced (idle) channel is served without a quorum of replicas that have the same head row.
    QuiescedReadWithoutQuorum,
    /// After a restart, a node trusts its local rows of a channel that its previous incarnation led.
    StaleLocalReadAfterRestart,
    /// Anti-entropy does not wake quiesced channels that differ between replicas.
    AntiEntropySkipped,
    /// The membership rows of an outbox entry count as written as soon as they are proposed.
    OutboxCompletedBeforeCommit,
    /// Clearing the unread count can move the read cursor backward.
    ClearUnreadRewindsCursor,
    /// Acknowledging commands moves the cursor of every channel to the highest seq among all channels.
    CommandAckUsesGlobalMaxSeq,
    /// A login kicks the user's other connections regardless of their device flag.
    KickIgnoresDeviceFlag,
    /// A channel's cache of sender permissions is not invalidated when its member, allow or deny list changes.
    SenderCacheNotInvalidated,
    /// A command is stored in the channel's chat log instead of its command channel.
    CommandInChatLog,
    /// A channel's recipient cache is not invalidated when members leave.
    RecipientCacheNotInvalidated,
    /// A push skips the last member of each page except the final one.
    MemberPageSkipsLast,
    /// A user's own messages count as unread.
    UnreadCountsOwn,
    /// Reads return expired messages.
    ExpiredServed,
    /// A disbanded channel accepts commands.
    DisbandedChannelAcceptsCommands,
    /// The deny list is not checked for members.
    DenyListIgnoredForMembers,
    /// A user who joins or rejoins a channel is recorded as if the channel had no earlier messages.
    JoinIgnoresLastSeq,
    /// A batch send skips its last recipient without reporting a failure.
    BatchSendSkipsLast,
    /// A transient (`no_persist`) message is stored.
    TransientMessageStored,
    /// A list replacement that takes several slot commands becomes visible after the first command instead of the last.
    ListReplaceNotAtomic,
    /// The first command message for a user is recorded as already acknowledged.
    FirstCommandSkipped,
    /// A change of a user's send ban does not reach the user's open connections.
    SendBanStale,
    /// A sender's cached permission for a person channel is not invalidated when the recipient's allow or deny list
    /// changes.
    ContactCacheNotInvalidated,
    /// Logging out does not clear the token.
    LogoutKeepsToken,
    /// A deleted conversation shows the messages from before its deletion.
    DeletedConversationShowsHistory,
    /// Only the shard that hosts slot 0 learns of new system accounts.
    SystemUidsReachOneShard,
    /// A channel in memory keeps appending although disk space is low.
    LowSpaceIgnored,
    /// Catch-up for a lagging connection skips the first missed message.
    CatchUpSkipsFirst,
    /// A new push overtakes the missed messages of a connection that is catching up.
    PushOvertakesCatchUp,
    /// Catch-up does not start when the output buffer of a lagging connection drains.
    CatchUpNotStartedOnDrain,
    /// Messages are written to a connection regardless of the size of its output buffer.
    LaggingThresholdIgnored,
    /// Shutdown does not flush the head rows, which record which messages were distributed.
    HeadsNotFlushedOnShutdown,
    /// Former members can still read a channel after its member list was replaced.
    FormerMembersRead,
    /// Connections are not throttled when their user exceeds a rate limit.
    RateLimitIgnored,
    /// A rate limit pause that has reached its maximum length never ends.
    RateLimitPauseNeverEnds,
    /// A rate limit update that arrives just after a connection's pause has expired removes the pause, but does not
    /// resume reading from the connection.
    RateLimitResumeLost,
    /// The limit on the total size of all output buffers is not enforced.
    OutputBufferUnbounded,
    /// A duplicate event is applied as a new event.
    EventAppliedTwice,
    /// A duplicate delta is appended again.
    DeltaAddedTwice,
    /// Deltas are accepted after their lane has ended.
    DeltaAcceptedAfterLaneEnd,
    /// A lane whose buffered text was lost is stored with empty content and without the incomplete mark when it ends.
    LostLaneStoredAsEmpty,
    /// Text that was accumulated from deltas clears the incomplete mark of its lane.
    BufferedTextClearsIncomplete,
    /// A read shows an open lane whose buffered text was lost without the incomplete mark.
    LostTextReadAsComplete,
    /// A graceful shutdown does not save the buffered text of open lanes.
    StreamsNotSavedOnShutdown,
    /// A transfer of a slot's leadership does not save the buffered text of open lanes.
    StreamsNotSavedOnTransfer,
    /// The buffered text of an idle message is dropped instead of saved.
    IdleStreamNotSaved,
    /// The events of a private lane are pushed to the recipients.
    PrivateEventPushed,
    /// Message syncs return private lanes.
    PrivateLaneSynced,
    /// An event goes to any message in memory that has its `client_msg_no`, regardless of the sender.
    EventIgnoresSender,
    /// The first delta of a lane is acknowledged before the lane is known to be open.
    DeltaAckedBeforeLaneCheck,
    /// Only the first page of a user's rows is read.
    UserRowsFirstPageOnly,
    /// A login as the manager succeeds with any token.
    ManagerNotAuthenticated,
    /// A visitor (a uid that ends in `___vstr`) who has a token can log in without it by using a different device flag.
    VisitorTokenOptional,
    /// The bytes of a rejected SEND still count as pending.
    RejectedSendBytesLeak,
    /// A connection that was paused at the pending ack limit is never resumed.
    FullConnectionNotResumed,
    /// A connection loses the output that was queued in the event loop iteration in which the connection closes.
    OutputLostOnClose,
    /// A kicked connection is closed immediately, before the client can read the DISCONNECT.
    KickSkipsCloseDelay,
    /// Only one of the connections that wait for a message id is woken when ids become available.
    OnlyOneIdWaiterWoken,
    /// Buffered frames beyond one batch are not decoded until more bytes arrive.
    BufferedFramesNotDecoded,
    /// A connection that closes during its login counts toward its address's unauthenticated connections forever.
    UnauthenticatedCountLeak,
    /// A login completes although its connection has closed.
    LoginCompletesAfterClose,
    /// A new slot leader reports existing connections as offline and then as online again.
    StatusFlapsOnFailover,
    /// A presence resync reports no connections to the new slot leader.
    PresenceResyncSkipped,
    /// When a new slot leader rebuilds its registry of connections, it keeps the older of two mutually exclusive
    /// connections.
    OlderLoginWins,
    /// A new slot leader treats a connection as if it had missed no pushes, although an earlier slot leader did not
    /// know the connection.
    PresenceWatermarksIgnored,
    /// A slot leader checks a login token without confirming that it is still the leader.
    UnconfirmedToken,
    /// A partitioned node keeps its clients connected.
    PartitionedNodeKeepsClients,
    /// Only the first of a connection's queued SENDs is processed.
    UserQueueStalls,
    /// The unacknowledged RECV bytes of a kicked connection still count toward the shard's total.
    UnackedBytesLeakOnKick,
    /// The RECV retry timer is not armed if exactly one connection is waiting for a retry.
    RecvRetryTimerNotArmed,
    /// Catch-up stops at a page in which all messages have expired.
    CatchUpStopsAtExpired,
    /// A row that could not be read for a login stays pinned in memory forever.
    UnreadableLoginRowLeak,
    /// A failed deduplication lookup still counts as in flight.
    FailedDedupLookupLeak,
    /// The deduplication key of a rejected message stays pending.
    RejectedDedupKeyLeak,
    /// The bytes of messages that an unavailable channel rejects still count as queued.
    ReadyBytesLeak,
    /// A duplicate of an uncommitted message is checked once and then dropped without an ack.
    UncommittedDuplicateLost,
    /// Messages that do not fit in one append batch wait until the next message arrives.
    AppendRemainderStalls,
    /// A read that fails with an IO error gets no response.
    FailedReadGetsNoResponse,
    /// A lookup reads only the first page of the requested messages.
    FindFirstPageOnly,
    /// A failed read of the member list is not retried.
    FailedMemberReadNotRetried,
    /// A page of recipients is skipped if there is no credit for it.
    PageLostWithoutCredit,
    /// Redelivery after a crash skips the first message of each page.
    RedeliveryPageSkipsFirst,
    /// A permission check for a person channel is never retried if it cannot be made immediately.
    ContactCheckNotRetried,
    /// The shutdown flush skips the first channel after each batch.
    ShutdownFlushSkipsChannel,
    /// The last message of a page is returned without its event summary.
    EventsPageSkipsLast,
    /// When the in-memory event state of a message (a *stream*) is removed, its bytes still count toward the shard's
    /// total.
    StreamBytesLeak,
    /// The timer that removes the in-memory event state of idle messages is not rearmed.
    IdleStreamNotSwept,
    /// Only the first page of a slot's outbox is read after the slot starts.
    OutboxFirstPageOnly,
    /// The removal of a replaced or deleted member, allow or deny list is abandoned if its rows cannot be read.
    SweepAbandonedOnReadError,
    /// Paging through the dirty channels skips one channel at each page boundary.
    DirtyPageSkipsFirst,
    /// The timeout timer for API calls is armed when a call arrives. After it fires, it is not rearmed for the
    /// remaining calls.
    CallTimerNotRearmed,
    /// A list change that takes several slot commands skips one uid between two commands.
    ListEditSkipsOne,
    /// Each page of conversations after the first starts one conversation too late.
    ConversationsPageSkipsFirst,
    /// An online status query returns after the response of the first shard.
    OnlineQueryFirstShardOnly,
    /// Only the last page of system accounts is retained.
    SystemUidsLastPageOnly,
    /// The credit of a push whose recipients are all offline is not returned.
    OfflinePushCreditLeak,
    /// A failed read from storage still counts as in flight.
    FailedLoadLeak,
    /// Shutdown closes connections that still have SENDs without a SENDACK.
    ShutdownDropsPendingAcks,
    /// A channel stops if the first read of the messages that it must redeliver fails.
    RedeliveryReadErrorStopsChannel,
    /// The credit for snapshot chunks is never returned.
    BulkCreditLeak,
    /// A shard message for a terminated process is delivered to the node's current process.
    ShardMsgToWrongIncarnation,
    /// The credit for messages that were in flight when a link ended is not restored, so the next link has less credit.
    CreditLeakOnReconnect,
    /// Only the last fragment of a fragmented shard message is retained.
    FragmentLost,
    /// The items of a hook call are recorded as delivered when the call starts.
    HookCursorAdvancedBeforeResult,
    /// When a failed hook call is split in two, the half that the receiver accepts is retried together with the other
    /// half.
    AcceptedHookItemsRetried,
    /// An interceptor's result is applied to the oldest waiting message instead of its own message.
    VerdictAppliedToWrongMessage,
    /// The head row records messages as distributed before their hook tasks are committed.
    DistributedBeforeHookTasks,
    /// Feed cursors are not stored, so redelivery after a crash creates duplicate hook tasks.
    HookTasksDuplicatedAfterCrash,
    /// A hook item that fails on its own (a poison candidate) becomes a dead letter even while the receiver rejects all
    /// other items too.
    OutageMakesDeadLetters,
    /// A feed delivers no other items while one item keeps failing.
    PoisonBlocksFeed,
    /// Only the first page of the stored hook tasks is read.
    HookTasksFirstPageOnly,
    /// Connections that closed under a previous slot leader are never reported as offline.
    OnlineAfterCrash,
    /// The sender of a message is reported as one of its offline recipients.
    SenderReportedOffline,
    /// A message whose interceptor result arrives first overtakes earlier messages of the same sender.
    InterceptorReordersMessages,
    /// A resend is compared with the payload that an interceptor produced instead of the original payload.
    ChangedPayloadConflicts,
    /// An interceptor whose circuit breaker is open is never probed again.
    BreakerNeverCloses,
    /// An abandoned hook item leaves no dead letter.
    DeadLetterNotStored,
    /// A feed continues with a channel's next messages before the channel's dead letter is committed.
    DeadLetterNotAwaited,
    /// Bots are notified of messages before the shard knows which senders are system accounts.
    BotsNotifiedBeforeSystemUids,
    /// A channel in memory is not notified that some of its messages were deleted.
    ActiveChannelShowsDeleted,
    /// A read of a quiesced channel ignores deletions.
    QuiescedReadShowsDeleted,
    /// A lookup returns deleted messages.
    FindReturnsDeleted,
    /// A range read returns deleted messages that lie between live messages.
    RangeReadReturnsDeleted,
    /// Deleted messages count toward the limit of a page.
    DeletedCountTowardPageLimit,
    /// A retention rule counts deleted messages among those that it retains.
    DeletedCountAsRetained,
    /// The default retention rule applies even to channels that have their own rule.
    ChannelRetentionRuleIgnored,
    /// Message age uses only the wall clock, so a forward clock jump makes messages look old.
    AgeUsesWallClockOnly,
    /// A starting node trusts its system clock without comparing it with its stored time or with other nodes.
    OwnClockTrusted,
    /// A message that has not expired yet when retention examines it is never examined again.
    ExpiryNotRechecked,
    /// The events of a deleted message are not deleted.
    EventsOutliveMessage,
    /// Rows are pruned without waiting for the prune delay.
    PruneSkipsDelay,
    /// A replica prunes messages that it has not distributed or not received yet, or records them as pruned.
    PruneBeyondDistributed,
    /// Pruning removes live rows that lie between two deleted messages.
    PruneRemovesLiveRows,
    /// Pruning removes a deduplication row although the row now refers to a newer message.
    PruneRemovesNewerDedupKey,
    /// Unfinished pruning is not resumed after a restart.
    PruneNotResumedAfterRestart,
    /// Deleted messages are never pruned if the replica learns of their deletion from a snapshot.
    SnapshotNotPruned,
    /// A follower that needs pruned messages receives no tombstones.
    TombstonesNotSent,
}

impl Mutant {
    /// The mutants that are detected by three-node simulation runs that delete messages.
    pub const RETENTION: [Self; 18] = [
        Self::ActiveChannelShowsDeleted,
        Self::QuiescedReadShowsDeleted,
        Self::FindReturnsDeleted,
        Self::RangeReadReturnsDeleted,
        Self::DeletedCountTowardPageLimit,
        Self::DeletedCountAsRetained,
        Self::ChannelRetentionRuleIgnored,
        Self::AgeUsesWallClockOnly,
        Self::OwnClockTrusted,
        Self::ExpiryNotRechecked,
        Self::EventsOutliveMessage,
        Self::PruneSkipsDelay,
        Self::PruneBeyondDistributed,
        Self::PruneRemovesLiveRows,
        Self::PruneRemovesNewerDedupKey,
        Self::PruneNotResumedAfterRestart,
        Self::SnapshotNotPruned,
        Self::TombstonesNotSent,
    ];

    /// The mutants that are detected only by simulation runs with several nodes. Mutants with a dedicated test in
    /// `core/tests/` are not listed.
    pub const CLUSTER: [Self; 26] = [
        Self::StreamsNotSavedOnTransfer,
        Self::TruncateKeepsDedupRows,
        Self::TruncateKeepsAudience,
        Self::FollowerIndexMissing,
        Self::SendersNotRebuilt,
        Self::PendingAckSurvivesLeadershipLoss,
        Self::RemoteSendBanDelayed,
        Self::ResendChangesClientMsgNo,
        Self::ForwardTwice,
        Self::RetriesOutOfOrder,
        Self::SendAcceptedAfterGap,
        Self::StatusFlapsOnFailover,
        Self::RedeliverySkipped,
        Self::NonColocatedLeaderPushes,
        Self::EvictedFollowerNotReloaded,
        Self::FetchSeqResetOnReload,
        Self::CommitTreatedAsDurable,
        Self::SnapshotNewerThanBase,
        Self::SnapshotFirstChunkOnly,
        Self::NewLeaderOverwritesSettings,
        Self::OldGenerationLogReused,
        Self::AntiEntropySkipped,
        Self::BulkCreditLeak,
        Self::ShardMsgToWrongIncarnation,
        Self::CreditLeakOnReconnect,
        Self::FragmentLost,
    ];

    /// The mutants that are detected by single-node simulation runs.
    pub const SINGLE_NODE: [Self; 125] = [
        Self::BufferedTextClearsIncomplete,
        Self::LostTextReadAsComplete,
        Self::StreamsNotSavedOnShutdown,
        Self::IdleStreamNotSaved,
        Self::PrivateEventPushed,
        Self::PrivateLaneSynced,
        Self::EventIgnoresSender,
        Self::AckOnPersistStart,
        Self::WaitersCompletedByPreviousBatch,
        Self::DedupTailNotRebuilt,
        Self::DedupCacheMissTreatedAsNew,
        Self::SeqReusedAfterRestart,
        Self::IdBlockNotReserved,
        Self::SendackDroppedOnPark,
        Self::RecvToOrigin,
        Self::WhitelistOnlyNeedsGlobalSetting,
        Self::CheckedSendIgnoresBan,
        Self::AudienceMessagePushedToAll,
        Self::AudienceHeadWriteDelayed,
        Self::EventsIgnoreAudience,
        Self::AudienceIndexFirstPageOnly,
        Self::FindReturnsHidden,
        Self::NonMemberReads,
        Self::SetUnreadCountsHidden,
        Self::RecvackIgnored,
        Self::DistributedOnSend,
        Self::PushDroppedWithoutCredit,
        Self::StaleLoadAfterEviction,
        Self::OutboxCompletedBeforeCommit,
        Self::ClearUnreadRewindsCursor,
        Self::CommandAckUsesGlobalMaxSeq,
        Self::SystemUidsReachOneShard,
        Self::KickIgnoresDeviceFlag,
        Self::SenderCacheNotInvalidated,
        Self::CommandInChatLog,
        Self::RecipientCacheNotInvalidated,
        Self::MemberPageSkipsLast,
        Self::UnreadCountsOwn,
        Self::ExpiredServed,
        Self::DisbandedChannelAcceptsCommands,
        Self::DenyListIgnoredForMembers,
        Self::JoinIgnoresLastSeq,
        Self::BatchSendSkipsLast,
        Self::TransientMessageStored,
        Self::ListReplaceNotAtomic,
        Self::FirstCommandSkipped,
        Self::SendBanStale,
        Self::ContactCacheNotInvalidated,
        Self::LogoutKeepsToken,
        Self::DeletedConversationShowsHistory,
        Self::LowSpaceIgnored,
        Self::CatchUpSkipsFirst,
        Self::PushOvertakesCatchUp,
        Self::CatchUpNotStartedOnDrain,
        Self::LaggingThresholdIgnored,
        Self::HeadsNotFlushedOnShutdown,
        Self::FormerMembersRead,
        Self::RateLimitIgnored,
        Self::RateLimitPauseNeverEnds,
        Self::RateLimitResumeLost,
        Self::OutputBufferUnbounded,
        Self::EventAppliedTwice,
        Self::DeltaAddedTwice,
        Self::DeltaAcceptedAfterLaneEnd,
        Self::LostLaneStoredAsEmpty,
        Self::DeltaAckedBeforeLaneCheck,
        Self::UserRowsFirstPageOnly,
        Self::ManagerNotAuthenticated,
        Self::VisitorTokenOptional,
        Self::RejectedSendBytesLeak,
        Self::FullConnectionNotResumed,
        Self::OutputLostOnClose,
        Self::KickSkipsCloseDelay,
        Self::OnlyOneIdWaiterWoken,
        Self::BufferedFramesNotDecoded,
        Self::UnauthenticatedCountLeak,
        Self::LoginCompletesAfterClose,
        Self::UserQueueStalls,
        Self::UnackedBytesLeakOnKick,
        Self::RecvRetryTimerNotArmed,
        Self::CatchUpStopsAtExpired,
        Self::UnreadableLoginRowLeak,
        Self::FailedDedupLookupLeak,
        Self::RejectedDedupKeyLeak,
        Self::ReadyBytesLeak,
        Self::AppendRemainderStalls,
        Self::FailedReadGetsNoResponse,
        Self::FindFirstPageOnly,
        Self::RedeliveryPageSkipsFirst,
        Self::ShutdownFlushSkipsChannel,
        Self::StreamBytesLeak,
        Self::IdleStreamNotSwept,
        Self::CallTimerNotRearmed,
        Self::ListEditSkipsOne,
        Self::ConversationsPageSkipsFirst,
        Self::OnlineQueryFirstShardOnly,
        Self::SystemUidsLastPageOnly,
        Self::OfflinePushCreditLeak,
        Self::FailedLoadLeak,
        Self::ShutdownDropsPendingAcks,
        Self::UncommittedDuplicateLost,
        Self::FailedMemberReadNotRetried,
        Self::PageLostWithoutCredit,
        Self::ContactCheckNotRetried,
        Self::EventsPageSkipsLast,
        Self::OutboxFirstPageOnly,
        Self::SweepAbandonedOnReadError,
        Self::DirtyPageSkipsFirst,
        Self::RedeliveryReadErrorStopsChannel,
        Self::HookCursorAdvancedBeforeResult,
        Self::AcceptedHookItemsRetried,
        Self::VerdictAppliedToWrongMessage,
        Self::DistributedBeforeHookTasks,
        Self::HookTasksDuplicatedAfterCrash,
        Self::OutageMakesDeadLetters,
        Self::PoisonBlocksFeed,
        Self::HookTasksFirstPageOnly,
        Self::OnlineAfterCrash,
        Self::SenderReportedOffline,
        Self::InterceptorReordersMessages,
        Self::ChangedPayloadConflicts,
        Self::BreakerNeverCloses,
        Self::DeadLetterNotStored,
        Self::DeadLetterNotAwaited,
        Self::BotsNotifiedBeforeSystemUids,
    ];
}

/// A deliberate bug in replication. Each variant describes the wrong behavior.
///
/// An *epoch* is a Raft term, and an *epoch marker* is the log item that starts it. In a *fence round*, the slot leader
/// tells a channel's replicas to reject older epochs and collects their log positions, in order to assign a leader. A
/// *handover* is a planned change of a channel's leader.
///
/// The numbers M1 to M39 refer to the list in cluster-and-raft 4.30.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftMutant {
    /// M1: A vote is sent before it is durable.
    VoteSentBeforeDurable,
    /// M2: A replica forgets its vote and can vote twice in one epoch.
    VoteLost,
    /// M3: An entry is committed by counting replicas, regardless of its epoch.
    CommitByCount,
    /// M4: A follower's position counts toward the quorum before its log is known to match.
    AckBeforeLogMatch,
    /// M5: Learners count toward the quorum.
    LearnerCounted,
    /// M6: A follower accepts a commit index without knowing that its log matches the leader's.
    HwUnvalidated,
    /// M7: A follower assumes that one truncation round is enough to repair a divergent log.
    SingleRoundRepair,
    /// M8: The last epoch of the log is not recomputed after a truncation.
    EpochStale,
    /// M9: If one batch has two epoch markers, only the first is recorded.
    LostEpoch,
    /// M10: A leader keeps accepting writes during a handover.
    HandoverKeepsWriting,
    /// M11: Voters are replaced in one step, without joint consensus.
    JointConsensusSkipped,
    /// M12: A learner is promoted before it has caught up.
    EagerPromote,
    /// M13: A commit waiter is completed by any entry at its index, regardless of the epoch.
    WaiterByIndex,
    /// M14: Reads are served without confirming leadership.
    ReadUnconfirmed,
    /// M15: A restarted process resumes leadership in the epoch that it led before.
    SameEpochRestart,
    /// M16: The whole in-memory log counts as durable.
    LogEndTreatedAsDurable,
    /// M17: A late write completion for overwritten entries advances the durable position.
    LateCompletion,
    /// M18: Elections compare only log indexes and ignore epochs.
    ElectionByIndex,
    /// M19: A fence response is sent before the new epoch is durable.
    PromiseVolatile,
    /// M19: A leader is assigned without a fence round.
    FenceSkipped,
    /// M19: A fence round ends with responses from only a minority.
    FenceMinority,
    /// M20: The joint configuration is left before its marker is committed.
    LeaveJointEarly,
    /// M21: The configuration is changed before the leader has committed its epoch.
    ConfigBeforeEpochCommitted,
    /// M22: The leader's read lease stays valid after a leadership transfer was requested.
    LeaseAfterTransfer,
    /// M23: The read lease starts when the heartbeat ack arrives instead of when the heartbeat was sent.
    LeaseFromArrival,
    /// M24: A replica grants votes immediately after it starts, while a leader may still hold a read lease.
    NoBootStickiness,
    /// M25: A leader never checks that a quorum is still active.
    NoCheckQuorum,
    /// M26: A candidate ignores the leader that won its epoch.
    CandidateIgnoresWinner,
    /// M27: Proposals that were paused for a handover are never resumed.
    TransferStuck,
    /// M28: A failed log read for a follower stays pending forever, so the follower receives no more entries.
    CreditLeak,
    /// M29: A removed voter is not sent the entry that removes it.
    RemovedNotServed,
    /// M30: A recreated channel shares the log of its previous generation.
    GenerationShared,
    /// M31: A snapshot below the commit index is installed.
    SnapshotBelowHw,
    /// M34: A group quiesces while an append is not durable yet.
    QuiesceBeforeDurable,
    /// M35: When a node becomes reachable again, all quiesced groups wake up, even those that are up to date.
    WakeStorm,
    /// M38: A failed sync is treated as successful.
    SyncErrorIgnored,
    /// M39: A replica ignores the higher epoch in a response that rejects its pre-vote.
    PreVoteRefusalIgnored,
}

impl RaftMutant {
    /// All replication mutants, in declaration order.
    pub const ALL: [Self; 37] = [
        Self::VoteSentBeforeDurable,
        Self::VoteLost,
        Self::CommitByCount,
        Self::AckBeforeLogMatch,
        Self::LearnerCounted,
        Self::HwUnvalidated,
        Self::SingleRoundRepair,
        Self::EpochStale,
        Self::LostEpoch,
        Self::HandoverKeepsWriting,
        Self::JointConsensusSkipped,
        Self::EagerPromote,
        Self::WaiterByIndex,
        Self::ReadUnconfirmed,
        Self::SameEpochRestart,
        Self::LogEndTreatedAsDurable,
        Self::LateCompletion,
        Self::ElectionByIndex,
        Self::PromiseVolatile,
        Self::FenceSkipped,
        Self::FenceMinority,
        Self::LeaveJointEarly,
        Self::ConfigBeforeEpochCommitted,
        Self::LeaseAfterTransfer,
        Self::LeaseFromArrival,
        Self::NoBootStickiness,
        Self::NoCheckQuorum,
        Self::CandidateIgnoresWinner,
        Self::TransferStuck,
        Self::CreditLeak,
        Self::RemovedNotServed,
        Self::GenerationShared,
        Self::SnapshotBelowHw,
        Self::QuiesceBeforeDurable,
        Self::WakeStorm,
        Self::SyncErrorIgnored,
        Self::PreVoteRefusalIgnored,
    ];
}

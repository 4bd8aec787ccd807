//! Planted bugs for `make mutants`: each breaks one rule, and the simulator must notice.
//! Without the feature `mutants` every question below is answered `false` at compile time.
//!
//! A planted bug stands on lines of its own: the code without them is what it would be if there were no bugs. They have two forms.
//!
//! ```text
//! let keep = record.is_new();
//! let keep = ctx.mutate(Mutant::X, keep, true);  a value is wrong; to make the wrong one costs next to nothing, and never panics
//!
//! if ctx.mutant(Mutant::Y) {                     something else happens, or something more; there is no `else`
//!     return;
//! }
//! ```
//!
//! A replica asks its `config`, a channel's controller itself. `make tidy` fails on any other form.
//!
//! A bug that is in none of the lists below is too rare for seeds, and has a test in `core/tests/core/cluster/`.

/// A planted bug. The simulator names the invariant that must catch each (docs/internals/simulation.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// An append counts as durable when its Persist starts.
    AckOnPersistStart,
    /// The waiters of a batch are completed by the batch before it.
    WaitersCompletedByPreviousBatch,
    /// Dedup rows of the log are not consulted: after a restart, or eviction, a resend is new.
    DedupTailNotRebuilt,
    /// A key absent from the LRU counts as never seen.
    DedupCacheMissTreatedAsNew,
    /// A reactivated channel starts at the head row's end and forgets the tail above it.
    SeqReusedAfterRestart,
    /// Message ids are used without a reserved block.
    IdBlockNotReserved,
    /// An event that parks forgets that it owes an ack.
    SendackDroppedOnPark,
    /// The connection that sent a message receives it too.
    RecvToOrigin,
    /// A person's `whitelist_only` holds only where the server asks for allow lists anyway.
    WhitelistOnlyNeedsGlobalSetting,
    /// A message with `check` passes although its sender is banned.
    CheckedSendIgnoresBan,
    /// A message with an audience is pushed together with one for everybody before it.
    AudienceMessagePushedToAll,
    /// The head row learns of a message with an audience only when it is written anyway.
    AudienceHeadWriteDelayed,
    /// Events of a message with an audience go to all members.
    EventsIgnoreAudience,
    /// Behind the first page of the index nothing counts as hidden.
    AudienceIndexFirstPageOnly,
    /// Whoever names a message that is for others is given it.
    FindReturnsHidden,
    /// Messages for others are among those that are marked unread.
    SetUnreadCountsHidden,
    /// What a truncation cuts stays in the index of audiences.
    TruncateKeepsAudience,
    /// RECVACK removes nothing.
    RecvackIgnored,
    /// `distributed` moves when the push is sent, not when it is accepted.
    DistributedOnSend,
    /// A push that finds no credit at its target is dropped.
    PushDroppedWithoutCredit,
    /// A loaded row is used although a newer one was applied and evicted meanwhile.
    StaleLoadAfterEviction,
    /// A question that is declined goes back to the shard that declined it, however often.
    RedirectLoop,
    /// A node that stops keeps its slots to the end.
    ShutdownWithoutTransfer,
    /// A link that was reset for its mail counts as broken, and starts elections.
    LinkResetStartsElection,
    /// A slot's new leader elects all dirty channels at once, and SENDs wait behind them.
    DirtyActivationUnthrottled,
    /// A slot's new leader takes up only the channels that are dirty on its own disk.
    OnlyLocalDirtyChannelsRecovered,
    /// The key of an entry that a resend found in the log is remembered although the entry is not committed.
    UncommittedDedupKeyCached,
    /// A channel's leader that does not lead the slot pushes to the members that its own replica of the slot has.
    NonColocatedLeaderPushes,
    /// A question whose leader is gone is neither asked again nor refused.
    LeaderRequestLost,
    /// A leader answers by its tables without a beat.
    UnconfirmedRead,
    /// A write whose outcome is unknown is asked of the next leader.
    UnknownWriteRetried,
    /// What a truncation cuts stays in the index of keys.
    TruncateKeepsDedupRows,
    /// A follower writes no index of keys.
    FollowerIndexMissing,
    /// A replica that is loaded again does not learn who wrote since its head row.
    SendersNotRebuilt,
    /// Promises of a leader that lost office are kept, and given when their index commits.
    PendingAckSurvivesLeadershipLoss,
    /// A change of a send ban reaches connections at other nodes only with their next login.
    RemoteSendBanDelayed,
    /// A SEND whose leader is gone is repeated under another `client_msg_no`.
    ResendChangesClientMsgNo,
    /// A SEND is forwarded twice.
    ForwardTwice,
    /// SENDs are repeated newest first.
    RetriesOutOfOrder,
    /// A SEND is taken although its owner may still repeat one before it that was not.
    SendAcceptedAfterGap,
    /// What waits behind a SEND that got RateLimit is sent again, round after round.
    RetryLoopAfterRateLimit,
    /// What was committed before a leader led, and not handed on, is not.
    RedeliverySkipped,
    /// An owner takes deliveries from a former leader of the user's slot.
    OldAuthorityDelivers,
    /// A push is accepted before the owners of the connections have it.
    AcceptedBeforeOwner,
    /// While one slot takes nothing, a channel pushes to no other.
    BlockedSlotStallsAllPushes,
    /// Pushes do not wait for the roll call.
    PushSkipsResyncWait,
    /// A slot that cannot be sent a push at once never gets it.
    DeferredPushLost,
    /// Only what begins an epoch brings a follower into memory.
    EvictedFollowerNotReloaded,
    /// A replica that is loaded again numbers its fetches from 1.
    FetchSeqResetOnReload,
    /// Keys of entries that others made committed are looked up among what is durable here.
    CommitTreatedAsDurable,
    /// A slot's snapshot has rows that are newer than its base.
    SnapshotNewerThanBase,
    /// Of a slot's snapshot only the first chunk is kept.
    SnapshotFirstChunkOnly,
    /// A founder takes whoever shows up for pledged. There are no shards yet, so `core/store/tests/store/bootstrap.rs` hunts it.
    BootstrapWithoutJoinPromise,
    /// A later leader of the cluster's slot stores its settings as a new revision.
    NewLeaderOverwritesSettings,
    /// The cluster's slot reaches its voters alone.
    ClusterSlotSkipsLearners,
    /// A node serves whatever the cluster has stored.
    ServesWithoutAdmission,
    /// A replica goes on with the log that it has when its channel was made anew (M30).
    OldGenerationLogReused,
    /// A change is answered although a node that has not forgotten still holds a lease.
    ChangeAckedBeforeLeaseExpiry,
    /// A new leader of a slot does not wait for the leases of the one before.
    NewLeaderSkipsLeaseWait,
    /// The lease of a pair of nodes counts from the arrival of the answer.
    NodeLeaseStartsAtResponse,
    /// Settled rows are read although no majority has the same.
    QuiescedReadWithoutQuorum,
    /// A node goes by its own rows of a channel that an earlier process of it led.
    StaleLocalReadAfterRestart,
    /// Settled channels that differ are not woken.
    AntiEntropySkipped,
    /// Membership rows that are owed count as recorded when they are proposed.
    OutboxCompletedBeforeCommit,
    /// Clearing the unread count may move a read position back.
    ClearUnreadRewindsCursor,
    /// Acknowledging commands moves every cursor to the highest seq of all channels.
    CommandAckUsesGlobalMaxSeq,
    /// A login kicks connections of every device flag.
    KickIgnoresDeviceFlag,
    /// What is known of a channel's senders outlives a change of its lists.
    SenderCacheNotInvalidated,
    /// A command is stored among the messages of its channel.
    CommandInChatLog,
    /// Who receives is not asked again when members leave.
    RecipientCacheNotInvalidated,
    /// The last member of a page is not pushed to when there are more.
    MemberPageSkipsLast,
    /// Own messages count as unread.
    UnreadCountsOwn,
    /// Messages whose lifetime is over are read.
    ExpiredServed,
    /// Commands are taken by channels that are disbanded.
    DisbandedChannelAcceptsCommands,
    /// Members are not looked for on the deny list.
    DenyListIgnoredForMembers,
    /// Who joins, or joins again, is told that nothing was there before.
    JoinIgnoresLastSeq,
    /// The last of a batch is not sent to, and not named.
    BatchSendSkipsLast,
    /// What asks not to be stored is.
    TransientMessageStored,
    /// The first part of a list that takes another one's place takes it already.
    ListReplaceNotAtomic,
    /// Who gets their first command has taken it.
    FirstCommandSkipped,
    /// A change of a user's record does not reach those who are online.
    SendBanStale,
    /// What a person's lists say of a sender is not asked again.
    ContactCacheNotInvalidated,
    /// Signing out leaves the token.
    LogoutKeepsToken,
    /// A conversation that was deleted shows what it held.
    DeletedConversationShowsHistory,
    /// Only the shard of slot 0 learns of new system accounts.
    SystemUidsReachOneShard,
    /// A channel in memory goes on appending although space is low.
    LowSpaceIgnored,
    /// What a lagging connection is given later begins one message late.
    CatchUpSkipsFirst,
    /// What is pushed meanwhile overtakes it.
    PushOvertakesCatchUp,
    /// Nobody notices that a lagging connection has room again.
    CatchUpNotStartedOnDrain,
    /// Messages are written to a connection however much waits for it.
    LaggingThresholdIgnored,
    /// A process that stops does not write down what it handed on.
    HeadsNotFlushedOnShutdown,
    /// Whose list of members another one took the place of goes on reading.
    FormerMembersRead,
    /// Nobody is told that a user is beyond their limits.
    RateLimitIgnored,
    /// A pause that has lasted as long as it may at once never ends.
    RateLimitPauseNeverEnds,
    /// Word to slow down that comes when a pause has run out ends it, and its connection is not run again.
    RateLimitResumeLost,
    /// No connection is closed because of what waits for all of them.
    OutputBufferUnbounded,
    /// An event that is repeated is another one.
    EventAppliedTwice,
    /// A delta that is repeated is added again.
    DeltaAddedTwice,
    /// Deltas are taken behind the end of their lane.
    DeltaAcceptedAfterLaneEnd,
    /// A lane whose text is lost ends with an empty one.
    LostLaneStoredAsEmpty,
    /// The first delta of a lane is answered before the lane is known to be open.
    DeltaAckedBeforeLaneCheck,
    /// Of a user's rows only the first page is read.
    UserRowsFirstPageOnly,
    /// Whoever claims to be the manager is.
    ManagerNotAuthenticated,
    /// A visitor's token is asked for by the device that it was given to, and by no other.
    VisitorTokenOptional,
    /// The bytes of a SEND that is refused count as unanswered.
    RejectedSendBytesLeak,
    /// Whoever had too much unanswered is not listened to when there is room again.
    FullConnectionNotResumed,
    /// What is written in the turn in which a connection closes is lost.
    OutputLostOnClose,
    /// Whoever has to go has no time to hear it.
    KickSkipsCloseDelay,
    /// Of those who wait for a message id one goes on when there are some.
    OnlyOneIdWaiterWoken,
    /// What a connection sent beyond a batch is decoded when more comes.
    BufferedFramesNotDecoded,
    /// Who hangs up during the login counts as a stranger of their address for ever.
    UnauthenticatedCountLeak,
    /// A login is finished although its client has gone.
    LoginCompletesAfterClose,
    /// A new leader reports the connections that it finds as ended, and then as new.
    StatusFlapsOnFailover,
    /// A new leader is told of no connections.
    PresenceResyncSkipped,
    /// Of connections that exclude each other a rebuilt registry keeps the older.
    OlderLoginWins,
    /// A connection that a registry went on without is registered again as if it had missed nothing.
    PresenceWatermarksIgnored,
    /// A login is judged by a leader that no majority has confirmed.
    UnconfirmedToken,
    /// A node that is cut off keeps its clients.
    PartitionedNodeKeepsClients,
    /// Of a connection's SENDs that waited, only the first goes on.
    UserQueueStalls,
    /// What a connection had not acknowledged that was kicked counts on.
    UnackedBytesLeakOnKick,
    /// The timer for repetitions is not armed when one connection alone waits for one.
    RecvRetryTimerNotArmed,
    /// Whoever missed a page of messages whose lifetime is over is given nothing more.
    CatchUpStopsAtExpired,
    /// A row that a login could not read is kept in memory for ever.
    UnreadableLoginRowLeak,
    /// A look-up of message keys that fails counts as under way.
    FailedDedupLookupLeak,
    /// The key of a message that is refused counts as on its way.
    RejectedDedupKeyLeak,
    /// Bytes of messages that a channel refuses because it cannot serve count as waiting.
    ReadyBytesLeak,
    /// A repetition of what is in the log and not committed yet is looked at once, and forgotten.
    UncommittedDuplicateLost,
    /// What one append cannot take waits for the next message.
    AppendRemainderStalls,
    /// A read that the store cannot answer is forgotten.
    FailedReadGetsNoResponse,
    /// Of messages that are named only the first page is looked for.
    FindFirstPageOnly,
    /// Members that could not be read are not read again.
    FailedMemberReadNotRetried,
    /// A page of recipients for which there is no credit is passed over.
    PageLostWithoutCredit,
    /// Of what was not handed on before a crash each page begins one message late.
    RedeliveryPageSkipsFirst,
    /// A question about a person that came too early is not asked again.
    ContactCheckNotRetried,
    /// A stop leaves out the first channel behind a batch.
    ShutdownFlushSkipsChannel,
    /// The last message of a page is told without what became of it.
    EventsPageSkipsLast,
    /// The room of text that nobody adds to any more is not given back.
    StreamBytesLeak,
    /// Nobody looks again for text that nobody adds to.
    IdleStreamNotSwept,
    /// Of the rows that a slot owes after a start only the first page is read.
    OutboxFirstPageOnly,
    /// A list that goes is forgotten when its rows cannot be read.
    SweepAbandonedOnReadError,
    /// Of channels that may owe something the first one of each further page is left out.
    DirtyPageSkipsFirst,
    /// The timer of calls is armed by those that come, and not for those that are left.
    CallTimerNotRearmed,
    /// Between two commands of a change of a list one uid is left out.
    ListEditSkipsOne,
    /// Pages of conversations behind the first one begin one too late.
    ConversationsPageSkipsFirst,
    /// Whoever asks who is online is told what the first shard says.
    OnlineQueryFirstShardOnly,
    /// Of the system accounts those of the last page count.
    SystemUidsLastPageOnly,
    /// The credit of a push to people who are not there is not given back.
    OfflinePushCreditLeak,
    /// A load that fails counts as under way.
    FailedLoadLeak,
    /// A stop closes connections whose SENDs are not answered.
    ShutdownDropsPendingAcks,
    /// A channel stops when what it has to hand on after a crash cannot be read at the first try.
    RedeliveryReadErrorStopsChannel,
    /// The credit of a snapshot's chunks is never given back.
    BulkCreditLeak,
    /// Mail for a process that is over goes to the one that its node has now.
    ShardMsgToWrongIncarnation,
    /// Credit for work that was under way when a link ended is still missing on the next one.
    CreditLeakOnReconnect,
    /// Of mail that travels in parts only the last one is kept.
    FragmentLost,
    /// What a call carries is recorded as told when the call begins.
    HookCursorAdvancedBeforeResult,
    /// The half of a failed call that is accepted stays owed with the rest.
    AcceptedHookItemsRetried,
    /// A checker's answer goes to the oldest message that waits for one.
    VerdictAppliedToWrongMessage,
    /// The head row says that messages were handed on whose debts are not recorded.
    DistributedBeforeHookTasks,
    /// Nobody remembers how far a log was owed, so its arrears are owed again.
    HookTasksDuplicatedAfterCrash,
    /// Failures alone count although the receiver accepts nothing else.
    OutageMakesDeadLetters,
    /// While an item is a suspect, nothing else is told.
    PoisonBlocksFeed,
    /// Of the debts on disk only the first page is read.
    HookTasksFirstPageOnly,
    /// Connections that ended with an earlier leader are not looked for.
    OnlineAfterCrash,
    /// The sender of a message is among those who were offline for it.
    SenderReportedOffline,
    /// A message whose verdict comes first passes earlier ones of its sender.
    InterceptorReordersMessages,
    /// A resend is compared with the payload that a checker made.
    ChangedPayloadConflicts,
    /// A checker whose circuit breaker is open is never asked again.
    BreakerNeverCloses,
    /// What is given up leaves no dead letter.
    DeadLetterNotStored,
    /// A channel goes on before its dead letter is recorded.
    DeadLetterNotAwaited,
    /// Bots are told of messages before the shard knows which senders are system accounts.
    BotsNotifiedBeforeSystemUids,
    /// A channel in memory does not hear that some of it is deleted.
    ActiveChannelShowsDeleted,
    /// A quiet read does not ask what is deleted.
    QuiescedReadShowsDeleted,
    /// Whoever names a deleted message is given it.
    FindReturnsDeleted,
    /// Deleted messages between two others are returned with them.
    RangeReadReturnsDeleted,
    /// Deleted messages count towards the limit of a page.
    DeletedCountTowardPageLimit,
    /// A rule counts deleted messages among those that it keeps.
    DeletedCountAsRetained,
    /// The rule for all holds also where a channel has its own.
    ChannelRetentionRuleIgnored,
    /// A clock that jumps ahead makes messages old.
    AgeUsesWallClockOnly,
    /// A message that has not expired when it is looked at is never looked at again.
    ExpiryNotRechecked,
    /// The events of a deleted message stay.
    EventsOutliveMessage,
    /// Rows go without their delay.
    PruneSkipsDelay,
    /// A replica prunes, or notes as pruned, what it has not handed on or does not have yet.
    PruneBeyondDistributed,
    /// Rows between two deleted messages go with them.
    PruneRemovesLiveRows,
    /// A dedup row goes although it names a newer message by now.
    PruneRemovesNewerDedupKey,
    /// A process does not look for what the one before left unpruned.
    PruneNotResumedAfterRestart,
    /// Deletions that come in a snapshot are not pruned.
    SnapshotNotPruned,
    /// A follower that lacks pruned messages is given nothing.
    TombstonesNotSent,
}

impl Mutant {
    /// Those that worlds of three nodes notice in which messages are deleted.
    pub const RETENTION: [Self; 17] = [
        Self::ActiveChannelShowsDeleted,
        Self::QuiescedReadShowsDeleted,
        Self::FindReturnsDeleted,
        Self::RangeReadReturnsDeleted,
        Self::DeletedCountTowardPageLimit,
        Self::DeletedCountAsRetained,
        Self::ChannelRetentionRuleIgnored,
        Self::AgeUsesWallClockOnly,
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

    /// Those that several nodes are needed to notice, except those that tests in `core/tests/` catch.
    pub const CLUSTER: [Self; 25] = [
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

    /// Those that one node is enough for.
    pub const SINGLE_NODE: [Self; 117] = [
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

/// Planted bugs of replication (cluster-and-raft 4.30); the number is that of its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftMutant {
    /// M1: a vote leaves before it is durable.
    VoteSentBeforeDurable,
    /// M2: the vote of an epoch is forgotten.
    VoteLost,
    /// M3: copies are counted without looking at the epoch.
    CommitByCount,
    /// M4: a position is counted before the logs were compared.
    AckBeforeLogMatch,
    /// M5: learners count.
    LearnerCounted,
    /// M6: a follower believes a commit index without knowing that its log matches.
    HwUnvalidated,
    /// M7: divergence is repaired in one round.
    SingleRoundRepair,
    /// M8: the last epoch is not recomputed after a cut.
    EpochStale,
    /// M9: of two epochs in one batch only the first is recorded.
    LostEpoch,
    /// M10: a leader that hands over goes on writing.
    HandoverKeepsWriting,
    /// M11: voters are replaced in one step.
    JointConsensusSkipped,
    /// M12: a learner that lags is promoted.
    EagerPromote,
    /// M13: a waiter is content with any entry at its index.
    WaiterByIndex,
    /// M14: reads are not confirmed.
    ReadUnconfirmed,
    /// M15: a restarted process leads the epoch it led before.
    SameEpochRestart,
    /// M16: everything in memory counts as durable.
    LogEndTreatedAsDurable,
    /// M17: a late completion of overwritten items counts.
    LateCompletion,
    /// M18: only indexes are compared in elections.
    ElectionByIndex,
    /// M19: the promise of a fence is not durable.
    PromiseVolatile,
    /// M19: a leader is assigned without a fence round.
    FenceSkipped,
    /// M19: a minority of answers ends the fence round.
    FenceMinority,
    /// M20: joint is left before its mark is committed.
    LeaveJointEarly,
    /// M21: a config is changed before the leader's epoch is committed.
    ConfigBeforeEpochCommitted,
    /// M22: the lease survives a transfer.
    LeaseAfterTransfer,
    /// M23: the lease runs from the arrival of the echo.
    LeaseFromArrival,
    /// M24: a replica that just started votes at once.
    NoBootStickiness,
    /// M25: a leader never checks that it is heard.
    NoCheckQuorum,
    /// M26: a candidate ignores the winner of its epoch.
    CandidateIgnoresWinner,
    /// M27: what a transfer stopped is never resumed.
    TransferStuck,
    /// M28: a failed read of the log leaks the fetch credit.
    CreditLeak,
    /// M29: a removed voter is not served its removal.
    RemovedNotServed,
    /// M30: a channel that was made anew shares its predecessor's log.
    GenerationShared,
    /// M31: a snapshot below the commit index is installed.
    SnapshotBelowHw,
    /// M34: settled while an append is not durable.
    QuiesceBeforeDurable,
    /// M35: the return of a node wakes everything.
    WakeStorm,
    /// M38: a failed sync is taken for a good one.
    SyncErrorIgnored,
    /// M39: the higher epoch of a refused pre-vote is ignored.
    PreVoteRefusalIgnored,
}

impl RaftMutant {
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

//! Planted bugs for `make mutants`: each breaks one rule, and the simulator must notice.
//! Without the feature `mutants` every question below is answered `false` at compile time.
//!
//! A planted bug stands on lines of its own: the code without them is what it would be if there were no bugs. They have two forms.
//!
//! ```text
//! let keep = record.is_new();
//! let keep = ctx.plant(Mutant::X, keep, true);   a value is wrong; to make the wrong one costs next to nothing, and never panics
//!
//! if ctx.mutant(Mutant::Y) {                     something else happens, or something more; there is no `else`
//!     return;
//! }
//! ```
//!
//! A replica asks its `config`, a channel's controller itself. `make tidy` fails on any other form.
//!
//! A bug that is in none of the lists below is too rare for seeds, and has a test in `core/tests/core/cluster/`.

/// A planted bug. The simulator names the invariant that must catch each (docs/simulation.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// An append counts as durable when its Persist starts.
    AckOnPersistStart,
    /// The waiters of a batch are completed by the batch before it.
    TokenCompletesEarlier,
    /// Dedup rows of the log are not consulted: after a restart, or eviction, a resend is new.
    DedupTailNotRebuilt,
    /// A key absent from the LRU counts as never seen.
    DedupLruComplete,
    /// A reactivated channel starts at the head row's end and forgets the tail above it.
    SeqReusedAfterRestart,
    /// Message ids are used without a reserved block.
    IdBlockNotReserved,
    /// An event that parks forgets that it owes an ack.
    SendackDroppedOnPark,
    /// The connection that sent a message receives it too.
    RecvToOrigin,
    /// A person's `whitelist_only` holds only where the server asks for allow lists anyway.
    ClosedBySettingOnly,
    /// A message with `check` passes although its sender is banned.
    CheckSparesBanned,
    /// A message with an audience is pushed together with one for everybody before it.
    AudienceRidesAlong,
    /// The head row learns of a message with an audience only when it is written anyway.
    AudienceHeadLate,
    /// Events of a message with an audience go to all members.
    EventsForEverybody,
    /// Behind the first page of the index nothing counts as hidden.
    HiddenBeyondPage,
    /// Whoever names a message that is for others is given it.
    HiddenFound,
    /// Messages for others are among those that are marked unread.
    SetUnreadCountsHidden,
    /// What a truncation cuts stays in the index of audiences.
    TruncateKeepsAudience,
    /// RECVACK removes nothing.
    RecvackIgnored,
    /// `distributed` moves when the push is sent, not when it is accepted.
    DistributedOnSend,
    /// A push that finds no credit at its target is dropped.
    MailLostWhenFull,
    /// A loaded row is used although a newer one was applied and evicted meanwhile.
    StaleLoadAfterEviction,
    /// A question that is declined goes back to the shard that declined it, however often.
    HintLoop,
    /// A node that stops keeps its slots to the end.
    StopWithoutHandover,
    /// A link that was reset for its mail counts as broken, and starts elections.
    MailOverflowElects,
    /// A slot's new leader elects all dirty channels at once, and SENDs wait behind them.
    HerdFirst,
    /// A slot's new leader takes up only the channels that are dirty on its own disk.
    DirtyOfLeaderOnly,
    /// The key of an entry that a resend found in the log is remembered although the entry is not committed.
    UncommittedKeyKept,
    /// A channel's leader that does not lead the slot pushes to the members that its own replica of the slot has.
    StandInPushes,
    /// A question whose leader is gone is neither asked again nor refused.
    AskForgotten,
    /// A leader answers by its tables without a beat.
    UnconfirmedRead,
    /// A write whose outcome is unknown is asked of the next leader.
    WriteAskedTwice,
    /// What a truncation cuts stays in the index of keys.
    TruncateKeepsDedupRows,
    /// A follower writes no index of keys.
    FollowerIndexMissing,
    /// A replica that is loaded again does not learn who wrote since its head row.
    SendersForgotten,
    /// Promises of a leader that lost office are kept, and given when their index commits.
    PromiseKeptOverOffice,
    /// A change of a send ban reaches connections at other nodes only with their next login.
    BanLate,
    /// A SEND whose leader is gone is repeated under another `client_msg_no`.
    ResentUnderNewNumber,
    /// A SEND is forwarded twice.
    ForwardTwice,
    /// SENDs are repeated newest first.
    RepeatsOutOfOrder,
    /// A SEND is taken although its owner may still repeat one before it that was not.
    TakenBehindGap,
    /// What waits behind a SEND that got RateLimit is sent again, round after round.
    RoundsBehindFullChannel,
    /// What was committed before a leader led, and not handed on, is not.
    ArrearsForgotten,
    /// An owner takes deliveries from a former leader of the user's slot.
    OldAuthorityDelivers,
    /// A push is accepted before the owners of the connections have it.
    AcceptedBeforeOwner,
    /// While one slot takes nothing, a channel pushes to no other.
    FarCreditWaits,
    /// Pushes do not wait for the roll call.
    ColdRegistrySaysOffline,
    /// A slot that cannot be sent a push at once never gets it.
    LackingSlotsForgotten,
    /// Only what begins an epoch brings a follower into memory.
    FollowerForgotten,
    /// A replica that is loaded again numbers its fetches from 1.
    FetchesNumberedAnew,
    /// Keys of entries that others made committed are looked up among what is durable here.
    CommitTakenForDurable,
    /// A slot's snapshot has rows that are newer than its base.
    SnapshotOfToday,
    /// Of a slot's snapshot only the first chunk is kept.
    SnapshotCutShort,
    /// A founder takes whoever shows up for pledged. There are no shards yet, so `core/store/tests/store/founding.rs` hunts it.
    TwoFoundings,
    /// A later leader of the cluster's slot stores its settings as a new revision.
    RevisedByNextLeader,
    /// The cluster's slot reaches its voters alone.
    LearnersLeftOut,
    /// A node serves whatever the cluster has stored.
    ServesUnadmitted,
    /// A replica goes on with the log that it has when its channel was made anew (M30).
    OldGenerationKept,
    /// A change is answered although a node that has not forgotten still holds a lease.
    ChangeBeforeLeaseOut,
    /// A new leader of a slot does not wait for the leases of the one before.
    OfficeDoesNotWait,
    /// The lease of a pair of nodes counts from the arrival of the answer.
    PairLeaseFromArrival,
    /// Settled rows are read although no majority has the same.
    QuietReadOfMinority,
    /// A node goes by its own rows of a channel that an earlier process of it led.
    ColdReadAfterRestart,
    /// Settled channels that differ are not woken.
    AntiEntropySkipped,
    /// Membership rows that are owed count as recorded when they are proposed.
    OutboxPaidBeforeCommit,
    /// Clearing the unread count may move a read position back.
    ClearUnreadLowers,
    /// Acknowledging commands moves every cursor to the highest seq of all channels.
    CommandAckOfAnother,
    /// A login kicks connections of every device flag.
    KickOtherFlag,
    /// What is known of a channel's senders outlives a change of its lists.
    SendersKeptOverChange,
    /// A command is stored among the messages of its channel.
    CommandInChatLog,
    /// Who receives is not asked again when members leave.
    RecipientsKeptOverChange,
    /// The last member of a page is not pushed to when there are more.
    PageCutShort,
    /// Own messages count as unread.
    UnreadCountsOwn,
    /// Messages whose lifetime is over are read.
    ExpiredServed,
    /// Commands are taken by channels that are disbanded.
    DisbandSparesCommands,
    /// Members are not looked for on the deny list.
    DeniedMembersPass,
    /// Who joins, or joins again, is told that nothing was there before.
    JoinForgetsLast,
    /// The last of a batch is not sent to, and not named.
    BatchForgetsOne,
    /// What asks not to be stored is.
    PassingStored,
    /// The first part of a list that takes another one's place takes it already.
    SetVisibleHalfWay,
    /// Who gets their first command has taken it.
    FirstCommandSkipped,
    /// A change of a user's record does not reach those who are online.
    SendBanStale,
    /// What a person's lists say of a sender is not asked again.
    PersonListsKept,
    /// Signing out leaves the token.
    QuitLeavesToken,
    /// A conversation that was deleted shows what it held.
    DeletedShown,
    /// Only the shard of slot 0 learns of new system accounts.
    SystemUidsOfOneShard,
    /// A channel in memory goes on appending although space is low.
    LowSpaceIgnored,
    /// What a lagging connection is given later begins one message late.
    CatchUpLate,
    /// What is pushed meanwhile overtakes it.
    CatchUpOvertaken,
    /// Nobody notices that a lagging connection has room again.
    DrainUnnoticed,
    /// Messages are written to a connection however much waits for it.
    FloodUnbounded,
    /// A process that stops does not write down what it handed on.
    HeadsLeftBehind,
    /// Whose list of members another one took the place of goes on reading.
    FormerMembersRead,
    /// Nobody is told that a user is beyond their limits.
    PaceIgnored,
    /// A pause that has lasted as long as it may at once never ends.
    PauseEndless,
    /// Word to slow down that comes when a pause has run out ends it, and its connection is not run again.
    PauseDropped,
    /// No connection is closed because of what waits for all of them.
    BacklogUnbounded,
    /// An event that is repeated is another one.
    EventAppliedTwice,
    /// A delta that is repeated is added again.
    DeltaAddedTwice,
    /// Deltas are taken behind the end of their lane.
    LaneOutlivesItsEnd,
    /// A lane whose text is lost ends with an empty one.
    LostTextStored,
    /// The first delta of a lane is answered before the lane is known to be open.
    LaneNotAwaited,
    /// Of a user's rows only the first page is read.
    OnlyFirstPage,
    /// Whoever claims to be the manager is.
    AnybodyIsManager,
    /// A visitor's token is asked for by the device that it was given to, and by no other.
    VisitorTokenOptional,
    /// The bytes of a SEND that is refused count as unanswered.
    RefusedBytesOwed,
    /// Whoever had too much unanswered is not listened to when there is room again.
    FullConnectionSleeps,
    /// What is written in the turn in which a connection closes is lost.
    LastWordsLost,
    /// Whoever has to go has no time to hear it.
    KickedAtOnce,
    /// Of those who wait for a message id one goes on when there are some.
    OnlyOneGetsAnId,
    /// What a connection sent beyond a batch is decoded when more comes.
    FramesLeftBehind,
    /// Who hangs up during the login counts as a stranger of their address for ever.
    LoginsCountedForEver,
    /// A login is finished although its client has gone.
    GhostLogin,
    /// A new leader reports the connections that it finds as ended, and then as new.
    GoneAndBackAtFailover,
    /// A new leader is told of no connections.
    RollCallSkipped,
    /// Of connections that exclude each other a rebuilt registry keeps the older.
    LowerStampWins,
    /// A connection that a registry went on without is registered again as if it had missed nothing.
    RollIgnored,
    /// A login is judged by a leader that no majority has confirmed.
    UnconfirmedToken,
    /// A node that is cut off keeps its clients.
    ClientsKeptWithoutMajority,
    /// Of a connection's SENDs that waited, only the first goes on.
    UserQueueSleeps,
    /// What a connection had not acknowledged that was kicked counts on.
    UnackedOfTheKicked,
    /// The timer for repetitions is not armed when one connection alone waits for one.
    LastRepeatForgotten,
    /// Whoever missed a page of messages whose lifetime is over is given nothing more.
    CatchUpStopsAtExpired,
    /// A row that a login could not read is kept in memory for ever.
    RowsKeptOfUnreadable,
    /// A look-up of message keys that fails counts as under way.
    FailedLookupCounted,
    /// The key of a message that is refused counts as on its way.
    KeyKeptWhenRefused,
    /// Bytes of messages that a channel refuses because it cannot serve count as waiting.
    ReadyBytesKept,
    /// A repetition of what is in the log and not committed yet is looked at once, and forgotten.
    LateHitLost,
    /// What one append cannot take waits for the next message.
    RestOfAppendWaits,
    /// A read that the store cannot answer is forgotten.
    UnreadableNotAnswered,
    /// Of messages that are named only the first page is looked for.
    FindStopsAtPage,
    /// Members that could not be read are not read again.
    MembersReadForEver,
    /// A page of recipients for which there is no credit is passed over.
    PageLostWithoutCredit,
    /// Of what was not handed on before a crash each page begins one message late.
    ArrearsSkipOne,
    /// A question about a person that came too early is not asked again.
    AskedAgainByNobody,
    /// A stop leaves out the first channel behind a batch.
    SealSkipsOne,
    /// The last message of a page is told without what became of it.
    EventsPageShort,
    /// The room of text that nobody adds to any more is not given back.
    StreamRoomKept,
    /// Nobody looks again for text that nobody adds to.
    IdleTextKept,
    /// Of the rows that a slot owes after a start only the first page is read.
    OwedSecondPage,
    /// A list that goes is forgotten when its rows cannot be read.
    SweepGivesUp,
    /// Of channels that may owe something the first one of each further page is left out.
    DirtyPageEnd,
    /// The timer of calls is armed by those that come, and not for those that are left.
    CallTimerNotRearmed,
    /// Between two commands of a change of a list one uid is left out.
    ListEditSkipsOne,
    /// Pages of conversations behind the first one begin one too late.
    ConversationsPageLate,
    /// Whoever asks who is online is told what the first shard says.
    OnlineOfOneShard,
    /// Of the system accounts those of the last page count.
    SystemAccountsLastPage,
    /// The credit of a push to people who are not there is not given back.
    CreditOfNobody,
    /// A load that fails counts as under way.
    FailedLoadCounted,
    /// A stop closes connections whose SENDs are not answered.
    StopCutsOff,
    /// A channel stops when what it has to hand on after a crash cannot be read at the first try.
    UnreadArrearsStop,
    /// The credit of a snapshot's chunks is never given back.
    BulkCreditKept,
    /// Mail for a process that is over goes to the one that its node has now.
    AnswerToNextLife,
    /// Credit for work that was under way when a link ended is still missing on the next one.
    CreditKeptOverLink,
    /// Of mail that travels in parts only the last one is kept.
    PartLost,
    /// What a call carries is recorded as told when the call begins.
    CursorBeforeAnswer,
    /// The half of a failed call that is accepted stays owed with the rest.
    BatchRepeatedWhole,
    /// A checker's answer goes to the oldest message that waits for one.
    VerdictForAnother,
    /// The head row says that messages were handed on whose debts are not recorded.
    DistributedBeforeOwed,
    /// Nobody remembers how far a log was owed, so its arrears are owed again.
    OwedAgainAfterCrash,
    /// Failures alone count although the receiver accepts nothing else.
    OutageMakesDeadLetters,
    /// While an item is a suspect, nothing else is told.
    PoisonBlocksFeed,
    /// Of the debts on disk only the first page is read.
    DebtPageForgotten,
    /// Connections that ended with an earlier leader are not looked for.
    OnlineAfterCrash,
    /// The sender of a message is among those who were offline for it.
    SenderCalledOffline,
    /// A message whose verdict comes first passes earlier ones of its sender.
    CheckOvertaken,
    /// A resend is compared with the payload that a checker made.
    ChangedPayloadConflicts,
    /// A checker whose circuit breaker is open is never asked again.
    BreakerNeverCloses,
    /// What is given up leaves no dead letter.
    DeadLetterNotStored,
    /// A channel goes on before its dead letter is recorded.
    DeadLetterNotAwaited,
    /// Bots are told of messages before the shard knows which senders are system accounts.
    BotsBeforeSystemAccounts,
    /// A channel in memory does not hear that some of it is deleted.
    WarmChannelShowsDeleted,
    /// A quiet read does not ask what is deleted.
    QuietReadShowsDeleted,
    /// Whoever names a deleted message is given it.
    DeletedFound,
    /// Deleted messages between two others are returned with them.
    DeletedReadAlong,
    /// Deleted messages count towards the limit of a page.
    HolesFillPages,
    /// A rule counts deleted messages among those that it keeps.
    HolesCountAsKept,
    /// The rule for all holds also where a channel has its own.
    OwnRuleIgnored,
    /// A clock that jumps ahead makes messages old.
    AgeByCalendarAlone,
    /// A message that has not expired when it is looked at is never looked at again.
    ExpiringForgotten,
    /// The events of a deleted message stay.
    EventsOutliveMessage,
    /// Rows go without their delay.
    PrunedAtOnce,
    /// A replica prunes, or notes as pruned, what it has not handed on or does not have yet.
    PrunedAheadOfReplica,
    /// Rows between two deleted messages go with them.
    PrunedBetweenHoles,
    /// A dedup row goes although it names a newer message by now.
    PruneTakesNewerKey,
    /// A process does not look for what the one before left unpruned.
    PruningEndsWithProcess,
    /// Deletions that come in a snapshot are not pruned.
    SnapshotNotPruned,
    /// A follower that lacks pruned messages is given nothing.
    HolesNotFilled,
}

impl Mutant {
    /// Those that worlds of three nodes notice in which messages are deleted.
    pub const RETENTION: [Self; 17] = [
        Self::WarmChannelShowsDeleted,
        Self::QuietReadShowsDeleted,
        Self::DeletedFound,
        Self::DeletedReadAlong,
        Self::HolesFillPages,
        Self::HolesCountAsKept,
        Self::OwnRuleIgnored,
        Self::AgeByCalendarAlone,
        Self::ExpiringForgotten,
        Self::EventsOutliveMessage,
        Self::PrunedAtOnce,
        Self::PrunedAheadOfReplica,
        Self::PrunedBetweenHoles,
        Self::PruneTakesNewerKey,
        Self::PruningEndsWithProcess,
        Self::SnapshotNotPruned,
        Self::HolesNotFilled,
    ];

    /// Those that several nodes are needed to notice, except those that tests in `core/tests/` catch.
    pub const CLUSTER: [Self; 25] = [
        Self::TruncateKeepsDedupRows,
        Self::TruncateKeepsAudience,
        Self::FollowerIndexMissing,
        Self::SendersForgotten,
        Self::PromiseKeptOverOffice,
        Self::BanLate,
        Self::ResentUnderNewNumber,
        Self::ForwardTwice,
        Self::RepeatsOutOfOrder,
        Self::TakenBehindGap,
        Self::GoneAndBackAtFailover,
        Self::ArrearsForgotten,
        Self::StandInPushes,
        Self::FollowerForgotten,
        Self::FetchesNumberedAnew,
        Self::CommitTakenForDurable,
        Self::SnapshotOfToday,
        Self::SnapshotCutShort,
        Self::RevisedByNextLeader,
        Self::OldGenerationKept,
        Self::AntiEntropySkipped,
        Self::BulkCreditKept,
        Self::AnswerToNextLife,
        Self::CreditKeptOverLink,
        Self::PartLost,
    ];

    /// Those that one node is enough for.
    pub const ALL: [Self; 117] = [
        Self::AckOnPersistStart,
        Self::TokenCompletesEarlier,
        Self::DedupTailNotRebuilt,
        Self::DedupLruComplete,
        Self::SeqReusedAfterRestart,
        Self::IdBlockNotReserved,
        Self::SendackDroppedOnPark,
        Self::RecvToOrigin,
        Self::ClosedBySettingOnly,
        Self::CheckSparesBanned,
        Self::AudienceRidesAlong,
        Self::AudienceHeadLate,
        Self::EventsForEverybody,
        Self::HiddenBeyondPage,
        Self::HiddenFound,
        Self::SetUnreadCountsHidden,
        Self::RecvackIgnored,
        Self::DistributedOnSend,
        Self::MailLostWhenFull,
        Self::StaleLoadAfterEviction,
        Self::OutboxPaidBeforeCommit,
        Self::ClearUnreadLowers,
        Self::CommandAckOfAnother,
        Self::SystemUidsOfOneShard,
        Self::KickOtherFlag,
        Self::SendersKeptOverChange,
        Self::CommandInChatLog,
        Self::RecipientsKeptOverChange,
        Self::PageCutShort,
        Self::UnreadCountsOwn,
        Self::ExpiredServed,
        Self::DisbandSparesCommands,
        Self::DeniedMembersPass,
        Self::JoinForgetsLast,
        Self::BatchForgetsOne,
        Self::PassingStored,
        Self::SetVisibleHalfWay,
        Self::FirstCommandSkipped,
        Self::SendBanStale,
        Self::PersonListsKept,
        Self::QuitLeavesToken,
        Self::DeletedShown,
        Self::LowSpaceIgnored,
        Self::CatchUpLate,
        Self::CatchUpOvertaken,
        Self::DrainUnnoticed,
        Self::FloodUnbounded,
        Self::HeadsLeftBehind,
        Self::FormerMembersRead,
        Self::PaceIgnored,
        Self::PauseEndless,
        Self::PauseDropped,
        Self::BacklogUnbounded,
        Self::EventAppliedTwice,
        Self::DeltaAddedTwice,
        Self::LaneOutlivesItsEnd,
        Self::LostTextStored,
        Self::LaneNotAwaited,
        Self::OnlyFirstPage,
        Self::AnybodyIsManager,
        Self::VisitorTokenOptional,
        Self::RefusedBytesOwed,
        Self::FullConnectionSleeps,
        Self::LastWordsLost,
        Self::KickedAtOnce,
        Self::OnlyOneGetsAnId,
        Self::FramesLeftBehind,
        Self::LoginsCountedForEver,
        Self::GhostLogin,
        Self::UserQueueSleeps,
        Self::UnackedOfTheKicked,
        Self::LastRepeatForgotten,
        Self::CatchUpStopsAtExpired,
        Self::RowsKeptOfUnreadable,
        Self::FailedLookupCounted,
        Self::KeyKeptWhenRefused,
        Self::ReadyBytesKept,
        Self::RestOfAppendWaits,
        Self::UnreadableNotAnswered,
        Self::FindStopsAtPage,
        Self::ArrearsSkipOne,
        Self::SealSkipsOne,
        Self::StreamRoomKept,
        Self::IdleTextKept,
        Self::CallTimerNotRearmed,
        Self::ListEditSkipsOne,
        Self::ConversationsPageLate,
        Self::OnlineOfOneShard,
        Self::SystemAccountsLastPage,
        Self::CreditOfNobody,
        Self::FailedLoadCounted,
        Self::StopCutsOff,
        Self::LateHitLost,
        Self::MembersReadForEver,
        Self::PageLostWithoutCredit,
        Self::AskedAgainByNobody,
        Self::EventsPageShort,
        Self::OwedSecondPage,
        Self::SweepGivesUp,
        Self::DirtyPageEnd,
        Self::UnreadArrearsStop,
        Self::CursorBeforeAnswer,
        Self::BatchRepeatedWhole,
        Self::VerdictForAnother,
        Self::DistributedBeforeOwed,
        Self::OwedAgainAfterCrash,
        Self::OutageMakesDeadLetters,
        Self::PoisonBlocksFeed,
        Self::DebtPageForgotten,
        Self::OnlineAfterCrash,
        Self::SenderCalledOffline,
        Self::CheckOvertaken,
        Self::ChangedPayloadConflicts,
        Self::BreakerNeverCloses,
        Self::DeadLetterNotStored,
        Self::DeadLetterNotAwaited,
        Self::BotsBeforeSystemAccounts,
    ];
}

/// Planted bugs of replication (cluster-and-raft 4.30); the number is that of its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftMutant {
    /// M1: a vote leaves before it is durable.
    VoteBeforeHard,
    /// M2: the vote of an epoch is forgotten.
    VoteForgotten,
    /// M3: copies are counted without looking at the epoch.
    CommitByCount,
    /// M4: a position is counted before the logs were compared.
    AckBeforeCheck,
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
    OneStepSwap,
    /// M12: a learner that lags is promoted.
    EagerPromote,
    /// M13: a waiter is content with any entry at its index.
    WaiterByIndex,
    /// M14: reads are not confirmed.
    ReadUnconfirmed,
    /// M15: a restarted process leads the epoch it led before.
    SameEpochRestart,
    /// M16: everything in memory counts as durable.
    DurableIsEnd,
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
    SettleEarly,
    /// M35: the return of a node wakes everything.
    WakeStorm,
    /// M38: a failed sync is taken for a good one.
    SyncErrorIgnored,
    /// M39: the higher epoch of a refused pre-vote is ignored.
    PreVoteRefusalIgnored,
}

impl RaftMutant {
    pub const ALL: [Self; 37] = [
        Self::VoteBeforeHard,
        Self::VoteForgotten,
        Self::CommitByCount,
        Self::AckBeforeCheck,
        Self::LearnerCounted,
        Self::HwUnvalidated,
        Self::SingleRoundRepair,
        Self::EpochStale,
        Self::LostEpoch,
        Self::HandoverKeepsWriting,
        Self::OneStepSwap,
        Self::EagerPromote,
        Self::WaiterByIndex,
        Self::ReadUnconfirmed,
        Self::SameEpochRestart,
        Self::DurableIsEnd,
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
        Self::SettleEarly,
        Self::WakeStorm,
        Self::SyncErrorIgnored,
        Self::PreVoteRefusalIgnored,
    ];
}

//! The table of all API requests.
//!
//! An entry is `Request -> Response = properties;`.
//!
//! - `Request` is a struct and its variant of [`ApiRequest`]. A large struct is listed as `Variant(Box<Struct>)`.
//! - `properties` starts from one of [`write()`], [`removal`], [`cleanup`], [`read_slot`], [`read_log`] and [`local`].
//!   Their arguments are the [`Target`] and, for a read, the [`Properties::bytes_max`].
//! - A request of a later feature level has `, level N` before the semicolon. `N` may depend on the request's fields.
//!
//! The position of an entry is its number between nodes, so append new entries at the end.

use super::RetryPolicy::{InOrder, Never};
use super::Target::{Channel, ClusterSlot, Key, Shard, Slot, TempChannel};
use super::spec::{NO_MESSAGES, cleanup, is_blank, local, read_log, read_slot, removal, write};
use super::{account::*, auth::*, hooks::*, notifications::*, retention::*, *};
use crate::limits::{CALL_READS_BYTES, PAYLOAD_MAX, SYNC_BYTES_MAX};
use wukong_base::error::LoginError;
use wukong_base::ids::{SlotId, channel};
use wukong_store::reports::{Report, ReportId};

/// Defines [`ApiRequest`] and `with_api_requests!`, and implements [`RequestSpec`] for each entry. The table begins
/// with `self`, because an entry can use that name only if the caller of the macro has written it.
macro_rules! requests {
    ($self:ident: $($name:ident $((Box<$boxed:ty>))? -> $response:ty = $properties:expr $(, level $level:expr)?;)*) => {
        /// Any API request.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ApiRequest {
            $(
                #[doc = concat!("The `", stringify!($name), "` request.")]
                $name(requests!(@field $name $($boxed)?)),
            )*
        }

        impl ApiRequest {
            /// Returns the request's [`RequestSpec::min_level`].
            #[must_use]
            pub fn min_level(&self) -> u16 {
                match self {
                    $(Self::$name(request) => request.min_level(),)*
                }
            }

            /// Returns the request's [`RequestSpec::properties`].
            #[must_use]
            pub fn properties(&self) -> Properties<'_> {
                match self {
                    $(Self::$name(request) => request.properties(),)*
                }
            }
        }

        $(
            impl RequestSpec for requests!(@struct $name $($boxed)?) {
                type Response = $response;

                $(fn min_level(&$self) -> u16 { $level })?

                fn properties(&$self) -> Properties<'_> { $properties }
            }

            impl From<requests!(@struct $name $($boxed)?)> for ApiRequest {
                fn from(request: requests!(@struct $name $($boxed)?)) -> Self { Self::$name(request.into()) }
            }
        )*

        /// Passes the names of all variants of [`ApiRequest`] to the given macro, each followed by a comma.
        #[macro_export]
        macro_rules! with_api_requests {
            ($generate:ident) => { $generate! { $($name,)* } };
        }
    };
    (@field $name:ident) => { $name };
    (@field $name:ident $boxed:ty) => { Box<$boxed> };
    (@struct $name:ident) => { $name };
    (@struct $name:ident $boxed:ty) => { $boxed };
}

requests! { self:
    SetToken -> () = write(Key(&self.uid));
    QuitDevices -> () = removal(Key(&self.uid));
    CloseConn -> () = local(Shard(self.conn.shard.id()));
    // The receiving shard splits the request among several leaders. Otherwise each part would be forwarded twice.
    OnlineStatus -> Vec<OnlineDevice> = local(self.uids.first().map_or(Slot(SlotId(0)), |uid| Key(uid)));
    ChangeSystemUids -> () = write(Slot(SlotId(0)));
    SystemUids -> Vec<Text> = read_slot(Slot(SlotId(0)), NO_MESSAGES);
    // The receiving shard splits the request among several leaders, so it does not forward the whole request.
    SendBatch -> Vec<(Text, ReasonCode)> =
        Properties { is_write: !self.flags.no_persist(), is_forwarded: false, ..write(Key(&self.from_uid)) };
    Import -> () = write(Key(&self.channel.id));
    SetChannel -> () = write(Key(&self.channel.id));
    Disband -> () = write(Key(&self.channel.id));
    ReadChannel -> Option<Box<ChannelRecord>> = read_slot(Key(&self.channel.id), NO_MESSAGES);
    ChangeList -> () = list_change(self);
    ReadList -> ListPage = read_slot(Key(&self.channel.id), NO_MESSAGES);
    MessageSync -> MessagePage =
        read_log(Channel(self.actor.login_uid(), &self.channel_id, self.channel_type), self.bytes_max());
    FindMessages -> MessagePage = read_log(self.locator.target(), self.bytes_max());
    LastMessage -> MessagePage = read_log(self.locator.target(), page_bytes(1));
    Authorize -> Floor = read_log(self.locator.target(), NO_MESSAGES);
    ConversationSync -> Vec<Conversation> = read_slot(Key(&self.uid), sync_bytes_max(self.is_small));
    SyncByChannels -> Vec<Conversation> = read_slot(Key(&self.uid), sync_bytes_max(self.is_small));
    ConversationChannels -> Vec<ChannelKey> = read_slot(Key(&self.uid), NO_MESSAGES);
    UserChannels -> Vec<ChannelKey> = read_slot(Key(&self.uid), NO_MESSAGES);
    ReadableChannels -> Vec<(ChannelKey, u64)> = read_slot(Key(&self.uid), NO_MESSAGES);
    MoveCursor -> () = write(Key(&self.uid));
    // The call records which commands it returns, so a retry could overwrite the record of a later call.
    CommandSync -> CommandPage =
        read_slot(Key(&self.uid), 2 * SYNC_BYTES_MAX as usize + CALL_READS_BYTES).with_retry(Never);
    CommandAck -> () = write(Key(&self.uid)).reading_slot();
    ReadHookState -> HookState = local(Shard(self.shard));
    ListDeadLetters -> Vec<(DeadLetterId, DeadLetter)> = read_slot(Slot(self.slot), NO_MESSAGES);
    ReadDeadLetter -> DeadLetterItems = read_slot(Slot(self.id.slot), NO_MESSAGES);
    RetryDeadLetter -> () = cleanup(Slot(self.id.slot));
    DropDeadLetter -> () = cleanup(Slot(self.id.slot));
    ListChannels -> Vec<ChannelKey> = read_slot(Slot(self.slot), NO_MESSAGES);
    ReplayChannel -> () = write(Key(&self.channel.id)).reading_slot();
    SetRule -> () = cleanup(Key(&self.scope.id));
    ReadRules -> Vec<(u8, RetentionRule)> = read_slot(Key(&self.id), NO_MESSAGES);
    ReadLocalStatus -> LocalStatus = local(Slot(self.slot));
    ReadLogStates -> Vec<LogState> = read_slot(Slot(self.slot), NO_MESSAGES);
    FindUserLists -> UserLists = read_slot(Slot(self.slot), NO_MESSAGES);
    EraseRows(Box<EraseRows>) -> ErasedRows =
        if self.dry_run { read_slot(Slot(self.slot), NO_MESSAGES) } else { cleanup(Slot(self.slot)) },
        level self.required_level();
    ReadAppliedIndex -> u64 = read_slot(Slot(self.slot), NO_MESSAGES);
    TruncateLog -> bool = local(Slot(self.slot));
    ReadClock -> ClockStatus = local(Slot(SlotId(0)));
    TransferSlot -> () = read_slot(Slot(self.slot), NO_MESSAGES);
    Send(Box<SendRequest>) -> SendResult = send(self);
    // The stream session is in the slot that the client form of the channel id hashes to, so the id is not converted.
    AppendEvent(Box<EventRequest>) -> EventResponse =
        Properties { reads_slot: self.needs_session(), ..write(Key(&self.channel_id)) };
    EventSync(Box<EventSync>) -> LanePage =
        read_log(Channel(self.reader(), &self.channel_id, self.channel_type), NO_MESSAGES);
    // A step is idempotent, so it may be retried. It frees disk space, so it must work while space is low.
    Delete(Box<Deletion>) -> Deletion = read_slot(Key(&self.channel.id), NO_MESSAGES);
    ChangeCluster(Box<ChangeCluster>) -> ChangeResponse = local(ClusterSlot);
    ScanRetention(Box<ScanRetention>) -> RetentionCandidates = read_slot(Slot(self.slot), NO_MESSAGES);
    MarkRead -> () = write(Key(&self.uid));
    ReadReceipts -> ReceiptPage = read_slot(self.locator.target(), PAYLOAD_MAX);
    ListConversations -> ConversationPage = read_slot(Key(&self.uid), LIST_BYTES_MAX);
    RetryConversations -> ConversationPage = read_slot(Key(&self.uid), LIST_BYTES_MAX);
    ActivateConversation -> () = write(Key(&self.uid));
    BindCommands -> () = write(Key(&self.uid));
    Authenticate(Box<Authenticate>) -> Option<LoginError> = read_slot(Key(&self.uid), NO_MESSAGES);
    UpdateMessage(Box<UpdateMessage>) -> UpdatedMessage =
        write(self.locator.target()).reading_slot().with_retry(InOrder);
    ReadUpdates(Box<ReadUpdates>) -> UpdatePage = read_slot(self.locator.target(), self.bytes_max());
    ReadConversationFloor -> Floor = read_slot(Key(self.locator.actor.login_uid()), NO_MESSAGES);
    RenewSession(Box<RenewSession>) -> RenewalResult = read_slot(Key(&self.uid), NO_MESSAGES);
    SetSendBan -> SendBanVersion = write(Key(&self.channel.id));
    ReadSettings(Box<ReadSettings>) -> SettingsPage = read_slot(Key(&self.group), NO_MESSAGES);
    ChangeSettings(Box<ChangeSettings>) -> () = cleanup(Key(&self.group));
    SetConversationSettings(Box<SetConversationSettings>) -> () = write(Key(&self.uid));
    ReadConversationSettings(Box<ReadConversationSettings>) -> Vec<ConversationSettingsRow> =
        read_slot(Key(&self.uid), NO_MESSAGES);
    SyncConversationSettings(Box<SyncConversationSettings>) -> SettingsChanges = read_slot(Key(&self.uid), NO_MESSAGES);
    // Nothing deduplicates a retry, so an abandoned attempt could undo the user's next reaction.
    React(Box<React>) -> () = write(self.locator.target()).reading_slot();
    // The call reads the messages, to learn whether the user may see them.
    ReadReactions(Box<ReadReactions>) -> ReactionPage = self.query.properties();
    CountUnread -> UnreadTotal = read_slot(Key(&self.uid), CALL_READS_BYTES);
    SyncReadState(Box<SyncReadState>) -> ReadStateChanges = self.page.properties();
    CreateFile(Box<CreateFile>) -> CreatedFile = write(self.target());
    CheckFile(Box<CheckFile>) -> FileState = read_slot(file_target(&self.id), NO_MESSAGES);
    ScanFiles(Box<ScanFiles>) -> FileCandidates = read_slot(Slot(self.slot), NO_MESSAGES);
    RemoveFile(Box<RemoveFile>) -> () = removal(file_target(&self.id));
    SetUserProfile(Box<SetUserProfile>) -> () = write(Key(&self.uid));
    ReadProfile(Box<ReadProfile>) -> ProfileView = read_slot(Key(&self.channel.id), NO_MESSAGES);
    CreateGroup(Box<CreateGroup>) -> CreatedGroup = write(Key(&self.owner)).reading_slot();
    ChangeGroup(Box<ChangeGroup>) -> Invited = group_change(self), level self.op.min_level();
    ReadMembers(Box<ReadMembers>) -> MemberPage = read_slot(Key(&self.channel.id), NO_MESSAGES);
    BlockUsers(Box<BlockUsers>) -> () = write(Key(&self.uid));
    RegisterTarget(Box<RegisterTarget>) -> () = write(Key(&self.target.address)).reading_slot();
    UnregisterTarget(Box<UnregisterTarget>) -> () = removal(Key(&self.uid));
    ListMentions(Box<ListMentions>) -> Vec<(ChannelKey, u64)> = read_slot(Key(&self.uid), PAYLOAD_MAX);
    ReadNotifiedMembers(Box<ReadNotifiedMembers>) -> NotifiedMembers = read_slot(Key(&self.channel.id), NO_MESSAGES);
    QueueNotifications(Box<QueueNotifications>) -> () =
        Properties { is_write: true, ..read_slot(Slot(self.slot), NO_MESSAGES) };
    ListDueNotifications(Box<ListDueNotifications>) -> Vec<DueNotification> = local(Slot(self.slot));
    PrepareNotification(Box<PrepareNotification>) -> PreparedNotification =
        read_slot(Key(&self.entry.uid), 3 * PAYLOAD_MAX);
    FinishNotification(Box<FinishNotification>) -> () = removal(Key(&self.attempt.entry.uid));
    ScanHookRows(Box<ScanHookRows>) -> HookRowPage = read_slot(Slot(self.slot), NO_MESSAGES);
    // Nothing deduplicates a retry, so an abandoned attempt could undo a later change of the pin.
    PinMessage(Box<PinMessage>) -> () =
        Properties { bytes_max: PIN_READ_BYTES, ..write(self.locator.target()).reading_slot() }, level 2;
    ReadPins(Box<ReadPins>) -> Vec<PinnedMessage> = read_slot(self.locator.target(), PIN_READ_BYTES), level 2;
    // The call proves its leadership itself. Its parent has checked the disk space.
    RecordReceipt(Box<RecordReceipt>) -> Option<u64> =
        read_log(Key(&self.channel.id), NO_MESSAGES).with_retry(InOrder), level 2;
    PrepareNotifications -> Vec<Option<PreparedNotification>> =
        read_slot(first_user(&self.entries, |entry| &entry.uid), self.entries.len() * 3 * PAYLOAD_MAX), level 2;
    CountBadges -> Vec<Option<UnreadTotal>> = read_slot(first_user(&self.uids, |uid| uid), CALL_READS_BYTES), level 2;
    FinishNotifications -> () = removal(first_user(&self.attempts, |attempt| &attempt.entry.uid)), level 2;
    MarkReadAsUser(Box<MarkReadAsUser>) -> () = write(Key(&self.read.uid)), level 2;
    CreateReport(Box<CreateReport>) -> () =
        Properties { bytes_max: 2 * PAYLOAD_MAX, ..write(Key(&self.uid)).reading_slot() }, level 2;
    ListReports(Box<ListReports>) -> Vec<(ReportId, Report)> = read_slot(Slot(self.slot), NO_MESSAGES), level 2;
    ResolveReport(Box<ResolveReport>) -> () = removal(Slot(self.id.slot)), level 2;
    RequireKnownUser -> () = read_slot(Key(&self.uid), NO_MESSAGES), level 2;
    // The receiving shard asks the leaders of all slots.
    SearchDirectory(Box<SearchDirectory>) -> DirectoryMatches = local(Key(&self.query)), level 2;
    ScanDirectory(Box<ScanDirectory>) -> TermPage = read_slot(Slot(self.slot), NO_MESSAGES), level 2;
    ReadCandidates(Box<ReadCandidates>) -> Vec<(Text, Profile)> = read_slot(Slot(self.slot), NO_MESSAGES), level 2;
    RecordLogin -> Option<LoginError> = read_slot(Key(&self.uid), NO_MESSAGES), level 2;
    // A user must be able to hide while disk space is low.
    ChangePrivacy -> Privacy = cleanup(Key(&self.uid)), level 2;
    RequestConsent(Box<RequestConsent>) -> Consent = write(Key(&self.uid)).reading_slot(), level 2;
    PreviewGroup(Box<PreviewGroup>) -> Option<Box<GroupPreview>> =
        read_slot(Key(&self.channel.id), NO_MESSAGES), level 2;
    ListInvitations -> Vec<GroupPreview> = read_slot(Key(&self.uid), NO_MESSAGES), level 2;
    ReadModeration(Box<ReadModeration>) -> ModerationPage = read_slot(Key(&self.channel.id), NO_MESSAGES), level 2;
    ListLogins -> Vec<DeviceLogin> = read_slot(Key(&self.uid), NO_MESSAGES), level 2;
    EndDevice(Box<EndDevice>) -> () = cleanup(Key(&self.uid)), level 2;
    RegisterTargetAsUser(Box<RegisterTargetAsUser>) -> () = self.register.properties(), level 2;
    DeleteAccount -> () = removal(Key(&self.uid)), level 2;
    ListAccountDeletions -> Vec<(Text, PendingDeletion)> = local(Slot(self.slot)), level 2;
    ReadAccountDeletion -> Vec<(Text, PendingDeletion)> = read_slot(Key(&self.uid), NO_MESSAGES), level 2;
    FinishAccountDeletion -> () = removal(Key(&self.uid)), level 2;
    RecordGroupMentions(Box<RecordGroupMentions>) -> () =
        Properties { is_write: true, ..read_log(Key(&self.channel.id), NO_MESSAGES) }, level 2;
    ReadGroupMentions(Box<ReadGroupMentions>) -> Vec<(ChannelKey, u64)> =
        read_slot(Slot(self.slot), NO_MESSAGES), level 2;
    QueueForTargets(Box<QueueForTargets>) -> () =
        Properties { is_write: true, ..read_slot(Slot(self.queue.slot), NO_MESSAGES) }, level 2;
    ChargeStoredBytes -> () = read_log(Key(&self.uid), NO_MESSAGES), level 2;
}

/// Returns the slot of the user of the first item.
fn first_user<T>(items: &[T], uid_of: fn(&T) -> &Text) -> Target<'_> {
    items.first().map_or(Slot(SlotId(0)), |item| Key(uid_of(item)))
}

/// An addition and an acceptance can fail because of rows that they read before their proposal.
fn group_change(request: &ChangeGroup) -> Properties<'_> {
    let reads_slot = request.actor.uid().is_some() && matches!(request.op, GroupOp::Add | GroupOp::Accept { .. });
    Properties { reads_slot, ..write(Key(&request.channel.id)) }
}

fn list_change(request: &ChangeList) -> Properties<'_> {
    let target = Key(&request.channel.id);
    match &request.change {
        ListChange::Remove(_) => removal(target),
        ListChange::Set(uids) if uids.is_empty() => removal(target),
        ListChange::Add(_) | ListChange::Set(_) => write(target),
    }
}

fn send(request: &SendRequest) -> Properties<'_> {
    let sender = if request.from_uid.is_empty() { channel::SYSTEM_UID } else { request.from_uid.as_str() };
    let target = if request.check {
        Key(sender)
    } else if request.channel_id.is_empty() {
        TempChannel(&request.subscribers)
    } else {
        Channel(sender, &request.channel_id, request.channel_type)
    };
    let is_write = !request.flags.no_persist();
    // The server can detect a duplicate only if the message is stored and has a `client_msg_no`.
    let retry_policy = if is_write && !is_blank(&request.client_msg_no) { InOrder } else { Never };
    Properties { is_write, retry_policy, reads_slot: request.check, ..write(target) }
}

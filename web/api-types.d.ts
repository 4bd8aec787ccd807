// Generated from the OpenAPI document.
// To update: UPDATE=1 cargo test --test external -- --ignored api_types && make web

export type paths = Record<string, never>;
export type webhooks = Record<string, never>;
export interface components {
  schemas: {
    AcceptRequest: {
      channel_id: string;
      channel_type: number;
      login_uid: string;
      ownership?: boolean;
    };
    AcceptedChange: {
      moves: components["schemas"]["PlannedMove"][];
      topology_version: number;
    };
    AccountDevice: {
      connections: components["schemas"]["DeviceConnection"][];
      device_id: string;
      push?: components["schemas"]["DevicePush"];
    };
    AccountDevicesRequest: {
      uid: string;
    };
    AccountDevicesResponse: {
      devices: components["schemas"]["AccountDevice"][];
    };
    AckCommandsRequest: {
      device_id?: string;
      last_message_seq: number;
      uid: string;
    };
    AddSubscribersRequest: {
      channel_id: string;
      channel_type?: number;
      reset?: number;
      subscribers: string[];
      temp_subscriber?: number;
    };
    AppendEventRequest: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      event_id: string;
      event_key?: string;
      event_type: string;
      from_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
      occurred_at?: number;
      payload?: unknown;
      visibility?: string;
    };
    AppendEventResponse: {
      data: components["schemas"]["AppendedEvent"];
      status: number;
    };
    AppendedEvent: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      event_id: string;
      event_key: string;
      from_uid: string;
      incomplete?: boolean;
      msg_event_seq: number;
      stream_status: string;
    };
    BatchPage: {
      channel_id: string;
      channel_type: number;
      deleted_to_seq?: number;
      end_message_seq: number;
      error?: string;
      messages: components["schemas"]["Message"][];
      more: number;
      start_message_seq: number;
    };
    BindRequest: {
      plugin_no: string;
      uid: string;
    };
    BlockRequest: {
      login_uid: string;
      uids: string[];
    };
    BlockedUsersRequest: {
      login_uid: string;
    };
    ChangeListRequest: {
      channel_id: string;
      channel_type: number;
      uids: string[];
    };
    ChangeMembersRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      uids: string[];
    };
    ChannelInfo: {
      allow_comments: number;
      allow_stranger: number;
      ban: number;
      blacklist_count: number;
      channel_id: string;
      channel_type: number;
      created_at: string;
      disband: number;
      exists: number;
      history?: string | null;
      large: number;
      send_ban: number;
      subscriber_count: number;
      updated_at: string;
      whitelist_count: number;
      whitelist_only: number;
    };
    ChannelParam: {
      channel_id: string;
      channel_type: number;
    };
    ChannelRef: {
      channel_id: string;
      channel_type: number;
    };
    ChannelRefPage: {
      items: components["schemas"]["ChannelRef"][];
      next: string;
    };
    ChannelSendBanRequest: {
      channel_id: string;
      channel_type: number;
      expected_version?: string;
      send_ban: number;
    };
    ChannelSettings: {
      allow_comments?: boolean;
      allow_stranger?: boolean;
      ban?: boolean;
      channel_id: string;
      channel_type: number;
      disband?: boolean;
      history?: string;
      large?: boolean;
      send_ban?: boolean;
      whitelist_only?: boolean;
    };
    ChannelSummary: {
      ban: number;
      channel_id: string;
      channel_type: number;
      disband: number;
      last_seq: number;
      send_ban: number;
      slot: number;
      subscriber_count: number;
    };
    ChannelSummaryPage: {
      items: components["schemas"]["ChannelSummary"][];
      next: string;
    };
    ClientAddresses: {
      tcp_addr: string;
      ws_addr: string;
      wss_addr: string;
    };
    ClockConfirmation: {
      clock: components["schemas"]["ClockReport"];
      confirmed_jump_ms: number;
    };
    ClockReport: {
      jump_ms: number;
      offset_ms: number;
      problem: string;
      state: string;
    };
    CloseConnectionRequest: {
      conn_id: components["schemas"]["LargeInteger"];
      node_id?: number;
      op_node_id?: number;
      uid?: string;
    };
    ClusterMember: {
      id: number;
      peer_addr: string;
    };
    ClusterSlot: {
      leader_id: number;
      stored: components["schemas"]["StoredClusterState"] | null;
      voters: number[];
    };
    ClusterStatus: {
      changes: components["schemas"]["UnfinishedChange"][];
      cluster_id: string;
      cluster_slot?: components["schemas"]["ClusterSlot"];
      failures_survived: number | null;
      feature_level: number;
      healthy: boolean;
      moves: components["schemas"]["SlotMoveStatus"][];
      moves_left: number;
      needs_operator: boolean;
      node_id: number;
      nodes: components["schemas"]["NodeStatus"][];
      paused: boolean;
      replication_factor: number;
      settings_change_unfinished: boolean;
      slots: components["schemas"]["SlotLeader"][];
      slots_under_replicated: number;
      topology_version: number;
      warnings: string[];
    };
    CompactionReport: {
      bytes_after: number;
      bytes_before: number;
      unpruned: number;
    };
    ConfigField: {
      label: string;
      name: string;
      type: string;
    };
    ConfigTemplate: {
      fields: components["schemas"]["ConfigField"][];
    };
    ConfigurePluginRequest: {
      config: {
        [key: string]: unknown;
      };
      node_id: number;
    };
    Connection: {
      device: string;
      device_id: string;
      id: number;
      id_str: string;
      idle: string;
      in_msg_bytes: number;
      in_msgs: number;
      in_packet_bytes: number;
      in_packets: number;
      ip: string;
      last_activity: string;
      leader_id: number;
      node_id: number;
      out_msg_bytes: number;
      out_msgs: number;
      out_packet_bytes: number;
      out_packets: number;
      pending_bytes: number;
      port: number;
      proxy_type_format: string;
      uid: string;
      uptime: string;
      version: number;
    };
    ConnectionPage: {
      connections: components["schemas"]["Connection"][];
      limit: number;
      now: string;
      offset: number;
      total: number;
    };
    Conversation: {
      channel_id: string;
      channel_type: number;
      hidden_to_msg_seq?: number;
      is_deleted?: number;
      last_client_msg_no: string;
      last_msg_seq: number;
      offset_msg_seq: number;
      readed_to_msg_seq: number;
      recents: components["schemas"]["Message"][];
      settings?: components["schemas"]["ConversationSettings"];
      timestamp: number;
      unread: number;
      version: number;
      version_str: string;
    };
    ConversationListItem: {
      active_at: number;
      active_at_str: string;
      channel_id: string;
      channel_type: number;
      deleted_to_seq: number;
      last_message: components["schemas"]["MessagePreview"] | null;
      read_seq: number;
      settings?: components["schemas"]["ConversationSettings"];
      unread: number;
    };
    ConversationListResponse: {
      conversations: components["schemas"]["ConversationListItem"][];
      coverage: number;
      coverage_str: string;
      deletes: components["schemas"]["ChannelRef"][];
      done: boolean;
      next_cursor: string;
      reset_required: boolean;
      tombstones_retained_since: number;
      unresolved: components["schemas"]["ChannelRef"][];
    };
    ConversationParam: {
      channel_id: string;
      channel_type: number;
      uid: string;
    };
    ConversationSettings: {
      mute_until: number;
      notify: string;
      pinned: boolean;
      version: number;
    };
    ConversationSettingsItem: {
      channel_id: string;
      channel_type: number;
      settings: components["schemas"]["ConversationSettings"];
    };
    ConversationSettingsResponse: {
      conversations: components["schemas"]["ConversationSettingsItem"][];
      more: boolean;
      next_cursor: string;
      reset_required: boolean;
    };
    CountUnreadRequest: {
      include_muted?: boolean;
      uid: string;
    };
    CreateChannelRequest: {
      allow_comments?: boolean;
      allow_stranger?: boolean;
      ban?: boolean;
      channel_id: string;
      channel_type: number;
      disband?: boolean;
      history?: string;
      large?: boolean;
      reset?: number;
      send_ban?: boolean;
      subscribers?: string[];
      whitelist_only?: boolean;
    };
    CreateGroupRequest: {
      avatar?: string;
      extra?: string;
      history?: string;
      login_uid: string;
      name?: string;
      post?: string;
      request_id: string;
      uids?: string[];
    };
    CreateGroupResponse: {
      channel_id: string;
      channel_type: number;
      invited: string[];
    };
    CreateLinkRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      seconds?: number;
      uses?: number;
    };
    CreateLinkResponse: {
      link: string;
    };
    DataInfo: {
      cluster: string;
      node_id: number;
      plugins: string | null;
      restore_history: components["schemas"]["RestoreHistory"];
      taken_ms: number;
    };
    DeadLetterCount: {
      count: number;
      next: string;
      status: number;
    };
    DeadLetterDetails: {
      at: string;
      bodies: unknown[];
      cause: string;
      count: number;
      error: string;
      event: string;
      id: string;
      receiver: string;
      subject: components["schemas"]["DeadLetterSubject"];
    };
    DeadLetterSelection: {
      after?: string;
      all?: boolean;
      id?: string;
    };
    DeadLetterSubject:
      | {
          channel_id: string;
          channel_type: number;
          first_seq: number;
          last_seq: number;
        }
      | {
          uid: string;
        }
      | {
          channel_id: string;
          channel_type: number;
          client_msg_no: string;
        }
      | {
          channel_id: string;
          channel_type: number;
          version: number;
        }
      | {
          report_id: string;
        };
    DeadLetterSummary: {
      at: string;
      cause: string;
      count: number;
      error: string;
      event: string;
      id: string;
      receiver: string;
      subject: components["schemas"]["DeadLetterSubject"];
    };
    DeadLetterSummaryPage: {
      items: components["schemas"]["DeadLetterSummary"][];
      next: string;
    };
    DeclineRequest: {
      channel_id: string;
      channel_type: number;
      login_uid: string;
    };
    DeleteAccountRequest: {
      confirm_uid: string;
      uid: string;
    };
    DeleteConversationRequest: {
      channel_id: string;
      channel_type: number;
      deleted_to_msg_seq?: number;
      uid: string;
    };
    DeleteMessagesRequest: {
      channel_id: string;
      channel_type: number;
      client_msg_nos?: string[];
      dry_run?: boolean;
      from_seq?: number;
      from_uid?: string;
      login_uid?: string;
      message_ids?: components["schemas"]["LargeInteger"][];
      message_idstrs?: string[];
      message_seqs?: number[];
      to_seq?: number;
    };
    DeletedMessages: {
      dry_run: boolean;
      messages: number;
    };
    DeletedSeqs: {
      from_seq: number;
      to_seq: number;
    };
    Device: {
      device_flag: number;
      device_level: number;
      has_token: boolean;
    };
    DeviceConnection: {
      device_flag: number;
      token_issued_at_ms?: number;
    };
    DevicePush: {
      platform: string;
      token_issued_at_ms?: number;
    };
    DirectorySearchRequest: {
      login_uid?: string;
      query?: string;
    };
    DirectorySearchResponse: {
      more: boolean;
      profiles: components["schemas"]["Profile"][];
    };
    Empty: Record<string, never>;
    EndBackupRequest: {
      snapshot: string;
    };
    EndDeviceRequest: {
      all?: boolean;
      device_id?: string;
      token_issued_at_ms?: number;
      uid: string;
    };
    EraseChannelRequest: {
      channel_id: string;
      channel_type: number;
      dry_run?: boolean;
      login_uid?: string;
    };
    EraseReport: {
      erased: components["schemas"]["EraseStats"];
      left: components["schemas"]["RemainingData"];
    };
    EraseStats: {
      conversations: number;
      devices: number;
      list_entries: number;
      messages: number;
      read_state: number;
      streams: number;
    };
    EraseUserRequest: {
      dry_run?: boolean;
      uid: string;
    };
    ErrorBody: {
      code?: string;
      msg: string;
      status: number;
    };
    EventMeta: {
      completed: boolean;
      event_count?: number;
      event_version?: number;
      events?: components["schemas"]["LaneSummary"][];
      has_events: boolean;
      last_msg_event_seq?: number;
      open_event_count?: number;
    };
    EventPage: {
      client_msg_no: string;
      events: components["schemas"]["EventRow"][];
      filtered_by_event_key: string;
      from_msg_event_seq: number;
      more: number;
      next_msg_event_seq: number;
    };
    EventRow: {
      event_id: string;
      event_key: string;
      event_type: string;
      incomplete?: boolean;
      msg_event_seq: number;
      occurred_at: number;
      payload: unknown;
      visibility: string;
    };
    ExportPage: {
      account?: components["schemas"]["ExportedAccount"];
      conversation?: components["schemas"]["ExportedConversation"];
      messages: components["schemas"]["Message"][];
      more: boolean;
      next_cursor: string;
    };
    ExportRequest: {
      cursor?: string;
      uid: string;
    };
    ExportedAccount: {
      blocked: string[];
      devices: components["schemas"]["AccountDevice"][];
      privacy: components["schemas"]["PrivacySettings"];
      profile: components["schemas"]["Profile"];
    };
    ExportedConversation: {
      channel_id: string;
      channel_type: number;
      profile?: components["schemas"]["Profile"];
      settings?: components["schemas"]["ConversationSettings"];
    };
    FeedStatus: {
      accepted: number;
      calls: number;
      dead: number;
      error: string;
      event: string;
      failed_calls: number;
      lost: number;
      more: boolean;
      receiver: string;
      waiting: number;
    };
    FindMessageRequest: {
      channel_id: string;
      channel_type: number;
      client_msg_no?: string;
      from_uid?: string;
      login_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
    };
    FindMessagesRequest: {
      channel_id: string;
      channel_type: number;
      client_msg_nos?: string[];
      from_uid?: string;
      login_uid?: string;
      message_ids?: components["schemas"]["LargeInteger"][];
      message_idstrs?: string[];
      message_seqs?: number[];
    };
    GroupInfo: {
      disbanded: boolean;
      history: string;
      member_count: number;
      owner: string;
      post: string;
      role: number;
      version: number;
    };
    GroupLink: {
      expires_at_ms: number;
      link: string;
      uses: number;
    };
    GroupMember: {
      joined_at_ms: number;
      role: number;
      uid: string;
    };
    GroupMembersRequest: {
      channel_id: string;
      channel_type: number;
      cursor?: string;
      limit?: number;
      login_uid?: string;
    };
    GroupMembersResponse: {
      members: components["schemas"]["GroupMember"][];
      more: boolean;
      next_cursor: string;
      version: number;
    };
    GroupMute: {
      uid: string;
      until_ms: number;
    };
    GroupParam: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
    };
    GroupPreview: {
      avatar: string;
      channel_id: string;
      channel_type: number;
      invitation?: components["schemas"]["Invitation"];
      member_count: number;
      name: string;
    };
    Health: {
      code: components["schemas"]["HealthCode"];
      message: string;
      problems: components["schemas"]["HealthProblem"][];
      state: components["schemas"]["HealthState"];
    };
    HealthCode:
      | "not_serving"
      | "disk_full"
      | "node_unreachable"
      | "raft_alarm"
      | "impaired"
      | "slots_leaderless"
      | "shard_stuck"
      | "data_corrupt"
      | "writes_stalled"
      | "sends_failing"
      | "jwks_keys_missing"
      | "under_replicated"
      | "clock_skew"
      | "clock_jumped"
      | "interceptor_failing"
      | "hook_failing"
      | "jwks_failing"
      | "disk_low"
      | "slow"
      | "joining_or_leaving"
      | "ok";
    HealthProblem: {
      code: components["schemas"]["HealthCode"];
      count: number;
      message: string;
      node_id: number;
    };
    HealthState: "ok" | "degraded" | "down";
    Healthy: {
      status: string;
    };
    HistoryResponse: {
      at: number[];
      refusals: components["schemas"]["RefusalCount"][];
      series: components["schemas"]["StatsSeries"];
      step_seconds: number;
      unreachable: number[];
    };
    HookCall: {
      at_ms: number;
      error: string;
      event: string;
      items: number;
      node_id: number;
      outcome: string;
      receiver: string;
      took_us: number;
    };
    HookStatus: {
      feeds: components["schemas"]["FeedStatus"][];
      interceptors: components["schemas"]["InterceptorStatus"][];
      warnings?: string[];
    };
    ImportRequest: {
      channel_id: string;
      channel_type: number;
      messages: components["schemas"]["ImportedMessage"][];
    };
    ImportedMessage: {
      client_msg_no?: string;
      expire?: number;
      from_uid?: string;
      header?: components["schemas"]["MessageFlags"];
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
      message_seq: number;
      no_persist?: boolean;
      payload?: string;
      red_dot?: boolean;
      setting?: number;
      subscribers?: string[];
      sync_once?: boolean;
      timestamp: number;
      topic?: string;
    };
    InterceptorStatus: {
      allowed: number;
      breaker_open: boolean;
      denied: number;
      error: string;
      receiver: string;
      unanswered: number;
    };
    Invitation: {
      expires_at_ms: number;
      inviter_uid: string;
      ownership: boolean;
      uid: string;
    };
    InvitationsRequest: {
      login_uid: string;
    };
    InvitationsResponse: {
      invitations: components["schemas"]["GroupPreview"][];
    };
    InvitedResponse: {
      invited: string[];
      status: number;
    };
    LaneSummary: {
      end_reason?: number;
      error?: string;
      event_key: string;
      incomplete?: boolean;
      last_msg_event_seq?: number;
      snapshot?: unknown;
      status: string;
    };
    LargeInteger: number | string;
    LeaveGroupRequest: {
      channel_id: string;
      channel_type: number;
      login_uid: string;
    };
    LinkRequest: {
      link: string;
      login_uid: string;
    };
    ListConversationsRequest: {
      cursor?: string;
      limit?: number;
      peer_channel_id?: boolean;
      uid: string;
    };
    ListEntry: {
      created_at: string;
      id: number;
      id_str: string;
      uid: string;
      updated_at: string;
    };
    ListEntryPage: {
      items: components["schemas"]["ListEntry"][];
      next: string;
    };
    ListGroupsRequest: {
      cursor?: string;
      limit?: number;
      login_uid: string;
    };
    ListGroupsResponse: {
      groups: components["schemas"]["Profile"][];
      more: boolean;
      next_cursor: string;
    };
    LocateResult: {
      complete: boolean;
      items: components["schemas"]["LocatedMessage"][];
    };
    LocatedMessage: {
      channel_id: string;
      channel_type: number;
      message_idstr: string;
      message_seq: number;
    };
    LoggerSettings: {
      loki_on: number;
      trace_on: number;
    };
    MarkReadRequest: {
      channel_id: string;
      channel_type: number;
      message_seq: number;
      uid: string;
    };
    MaxMessageSeq: {
      message_seq: number;
    };
    Membership: {
      blacklisted: boolean;
      position: components["schemas"]["ReadPosition"] | null;
      subscribed_at_ms: number | null;
      subscriber: boolean;
      whitelisted: boolean;
    };
    Mention: {
      channel_id: string;
      channel_type: number;
      message_seq: number;
    };
    MentionsRequest: {
      uid: string;
    };
    MentionsResponse: {
      mentions: components["schemas"]["Mention"][];
    };
    Message: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      end?: number;
      end_reason?: number;
      error?: string;
      event_meta?: components["schemas"]["EventMeta"];
      event_sync_hint?: components["schemas"]["SyncHint"];
      expire: number;
      from_uid: string;
      header: components["schemas"]["MessageHeader"];
      incomplete?: boolean;
      is_deleted?: number;
      message_id: number;
      message_idstr: string;
      message_seq: number;
      own_reaction?: string;
      payload: string;
      reactions?: components["schemas"]["ReactionCount"][];
      recalled?: boolean;
      setting: number;
      stream_data?: string;
      timestamp: number;
      topic?: string;
      updated_at_ms?: number;
      version?: string;
    };
    MessageFlags: {
      no_persist?: boolean;
      red_dot?: boolean;
      sync_once?: boolean;
    };
    MessageHeader: {
      no_persist: number;
      red_dot: number;
      sync_once: number;
    };
    MessagePage: {
      deleted_to_seq?: number;
      end_message_seq: number;
      messages: components["schemas"]["Message"][];
      more: number;
      start_message_seq: number;
    };
    MessagePin: {
      message_idstr: string;
      message_seq: number;
      pinned_at_ms: number;
    };
    MessagePreview: {
      client_msg_no: string;
      from_uid: string;
      message_id: number;
      message_idstr: string;
      message_seq: number;
      payload: string;
      recalled?: boolean;
      server_timestamp_ms: number;
      updated_at_ms?: number;
      version?: string;
    };
    MessageRange: {
      channel_id: string;
      channel_type: number;
      end_message_seq?: number;
      limit?: number;
      pull_mode?: number;
      start_message_seq?: number;
    };
    MessageReactions: {
      message_idstr: string;
      message_seq: number;
      own_reaction?: string;
      reactions: components["schemas"]["ReactionCount"][];
    };
    MessageReader: {
      read_at_ms: number;
      read_seq: number;
      uid: string;
    };
    MessageTarget: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
    };
    MessageUpdate: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      end?: number;
      event_meta?: components["schemas"]["EventMeta"];
      expire: number;
      from_uid: string;
      header: components["schemas"]["MessageHeader"];
      is_deleted?: number;
      message_id: string;
      message_idstr: string;
      message_seq: string;
      payload: string;
      recalled?: boolean;
      setting: number;
      stream_data?: string;
      timestamp: number;
      topic?: string;
      updated_at_ms: number;
      version: string;
    };
    MessageUpdatesRequest: {
      channel_id: string;
      channel_type: number;
      include_streams?: boolean;
      limit?: number;
      login_uid: string;
      update_cursor?: string;
    };
    MessageUpdatesResponse: {
      deleted: components["schemas"]["DeletedSeqs"][];
      more: boolean;
      next_update_cursor: string;
      reset_required: boolean;
      updates: components["schemas"]["MessageUpdate"][];
    };
    MessageVersion: {
      message_id: string;
      message_idstr: string;
      message_seq: string;
      recalled?: boolean;
      updated_at_ms: number;
      version: string;
    };
    MigrateSlotRequest: {
      migrate_from: number;
      migrate_to: number;
    };
    MigrationResult: {
      last_err: string | null;
      status: string;
      step: string;
      try_count: number;
    };
    ModerationRequest: {
      channel_id: string;
      channel_type: number;
      cursor?: string;
      login_uid?: string;
    };
    ModerationResponse: {
      banned: string[];
      invitations: components["schemas"]["Invitation"][];
      links: components["schemas"]["GroupLink"][];
      more: boolean;
      muted: components["schemas"]["GroupMute"][];
      next_cursor: string;
    };
    MoveReplicaRequest: {
      dry_run?: boolean;
      from_node_id: number;
      slot: number;
      to_node_id: number;
    };
    MuteRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      seconds: number;
      uids: string[];
    };
    NodeCoverage: {
      error: string;
      node_id: number;
      since_ms?: number | null;
    };
    NodeSettings: {
      data_id: string;
      logger: components["schemas"]["LoggerSettings"];
      prometheus_on: number;
      stress_on: number;
    };
    NodeStats: {
      metrics: components["schemas"]["StatsSummary"];
      node_id: number;
    };
    NodeStatus: {
      api_addr?: string;
      bytes_copied: number;
      can_stop: boolean;
      channels_copied: number;
      clock?: components["schemas"]["ClockReport"];
      connections?: number;
      error: string;
      id: number;
      intranet_tcp_addr?: string;
      membership: string;
      peer_addr: string;
      replicas: number;
      replicas_in_sync: number;
      settings_revision?: number;
      slots_led: number;
      state: string;
      stop_blocker: string;
      store_id: string;
      supported_feature_level?: number;
      tcp_addr?: string;
      transitional_settings?: string[];
      uptime?: string;
      version?: string;
      ws_addr?: string;
      wss_addr?: string;
      zone: string;
    };
    NotReady: {
      ready: boolean;
      reason: string;
    };
    NotificationConfig: {
      gorush: boolean;
      web_push_key: string | null;
    };
    NotificationConfigRequest: Record<string, never>;
    NotificationStatus: {
      enabled: boolean;
      services: components["schemas"]["PushServiceStatus"][];
    };
    OnlineDevice: {
      device_flag: number;
      online: number;
      uid: string;
    };
    OnlineUsersRequest: {
      login_uid?: string;
      uids?: string[];
    };
    OutputLine: {
      at_ms: number;
      text: string;
    };
    PassStats: {
      blocked_by_clock: number;
      blocked_by_hooks: number;
      channels: number;
      deleted: number;
      dry_run: boolean;
      error: string;
      failed: number;
      took_ms: number;
      undelivered: number;
    };
    PinMessageRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
      pinned?: boolean;
    };
    PinsRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
    };
    PinsResponse: {
      pins: components["schemas"]["MessagePin"][];
    };
    PlannedMove: {
      from: number[];
      slot: number;
      to: number[];
    };
    PlannerRequest: {
      dry_run?: boolean;
    };
    Plugin: {
      config?: {
        [key: string]: unknown;
      };
      config_template?: components["schemas"]["ConfigTemplate"];
      created_at: string;
      is_ai?: number;
      last_error?: string;
      methods?: string[];
      name?: string;
      no: string;
      node_id: number;
      priority?: number;
      status: number;
      updated_at: string;
      version?: string;
    };
    PluginBinding: {
      created_at: number;
      created_at_str: string;
      plugin_no: string;
      uid: string;
      updated_at: number;
      updated_at_str: string;
    };
    PluginFile: {
      last_error: string;
      name: string;
      output: components["schemas"]["OutputLine"][];
      running: boolean;
      starts: number;
    };
    PrivacyChange: {
      hide_receipts?: boolean;
      login_uid: string;
      online?: string;
      require_invitations?: boolean;
      unlisted?: boolean;
    };
    PrivacySettings: {
      hide_receipts: boolean;
      online: string;
      require_invitations: boolean;
      unlisted: boolean;
    };
    Profile: {
      avatar: string;
      channel_id: string;
      channel_type: number;
      extra: string;
      group?: components["schemas"]["GroupInfo"];
      name: string;
      online?: boolean;
      settings?: components["schemas"]["ConversationSettings"];
      skeleton: string;
    };
    ProfilesRequest: {
      channels?: components["schemas"]["ChannelParam"][];
      login_uid?: string;
    };
    ProfilesResponse: {
      profiles: components["schemas"]["Profile"][];
    };
    PushServiceStatus: {
      expired: number;
      failed: number;
      failing: boolean;
      host: string;
      last_error: string;
      last_error_at: number;
      sent: number;
    };
    QuitDevicesRequest: {
      device_flag?: number;
      uid?: string;
    };
    ReactRequest: {
      channel_id: string;
      channel_type: number;
      emoji?: string;
      login_uid: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
    };
    ReactionCount: {
      count: number;
      emoji: string;
    };
    ReactionsRequest: {
      channel_id: string;
      channel_type: number;
      cursor?: string;
      limit?: number;
      login_uid: string;
    };
    ReactionsResponse: {
      latest_cursor: string;
      messages: components["schemas"]["MessageReactions"][];
      more: boolean;
      next_cursor: string;
      reactions: components["schemas"]["UserReaction"][];
      reset_required: boolean;
    };
    ReadBackupRequest: {
      node_id: number;
      ranges: string;
      snapshot: string;
    };
    ReadPosition: {
      deleted_to: number;
      live: boolean;
      read_seq: number;
    };
    ReadStateItem: {
      channel_id: string;
      channel_type: number;
      deleted_to_msg_seq: number;
      readed_to_msg_seq: number;
    };
    ReadStateResponse: {
      conversations: components["schemas"]["ReadStateItem"][];
      more: boolean;
      next_cursor: string;
      reset_required: boolean;
    };
    Ready: {
      ready: boolean;
    } & {
      [key: string]: string;
    };
    ReceiptsRequest: {
      channel_id: string;
      channel_type: number;
      cursor?: string;
      limit?: number;
      login_uid?: string;
      message_seq?: number;
    };
    ReceiptsResponse: {
      count: number;
      count_is_partial: boolean;
      next_cursor: string;
      readers: components["schemas"]["MessageReader"][];
    };
    RefusalCount: {
      code: number;
      count: number;
      reason: string;
    };
    RegisterDeviceRequest: {
      device_flag?: number;
      device_id: string;
      endpoint?: string;
      keys?: components["schemas"]["SubscriptionKeys"];
      platform: string;
      preview?: boolean;
      token?: string;
      uid: string;
    };
    RemainingData: {
      conversations: number;
      devices: number;
      list_entries: number;
      messages: number;
      read_state: number;
      search_entries: number;
      streams: number;
      unchecked_nodes: number;
    };
    RemoveNodesRequest: {
      cancel?: boolean;
      dry_run?: boolean;
      node_ids: number[];
    };
    RepairNodeRequest: {
      cancel?: boolean;
      dry_run?: boolean;
      node_id: number;
      store_id?: string;
    };
    ReplaceNodeRequest: {
      dry_run?: boolean;
      node_id: number;
      store_id?: string;
    };
    Report: {
      created_at_ms: number;
      id: string;
      message?: components["schemas"]["ReportedMessage"] | null;
      payload: string;
      payload_bytes: number;
      reason: string;
      reported_uid: string;
      reporter_uid: string;
    };
    ReportIdParam: {
      id: string;
    };
    ReportMessageRequest: {
      channel_id: string;
      channel_type: number;
      login_uid: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
      reason?: string;
    };
    ReportPage: {
      items: components["schemas"]["Report"][];
      next: string;
    };
    ReportUserRequest: {
      login_uid: string;
      reason?: string;
      reported_uid: string;
    };
    ReportedMessage: {
      channel_id: string;
      channel_type: number;
      message_idstr: string;
      message_seq: number;
    };
    RestoreEpoch: {
      restore_epoch: number;
      skipped_seqs: number;
    };
    RestoreHistory: {
      epoch: number;
      skipped_seqs: number;
    };
    RetentionStatus: {
      clock: components["schemas"]["ClockReport"];
      last_pass: components["schemas"]["PassStats"] | null;
      rules: components["schemas"]["Rule"][];
      unpruned: number;
    };
    RetryConversationsRequest: {
      channels: components["schemas"]["ChannelParam"][];
      peer_channel_id?: boolean;
      uid: string;
    };
    RevokeLinkRequest: {
      link: string;
      login_uid?: string;
    };
    RouteGroup: {
      tcp_addr: string;
      uids: string[];
      ws_addr: string;
      wss_addr: string;
    };
    Rule: {
      channel_id: string;
      channel_type: number;
      max_age_seconds: number;
      max_bytes: number;
      max_count: number;
    };
    RuleScope: {
      all?: boolean;
      channel_id?: string;
      channel_type?: number;
      login_uid?: string;
    };
    RunRetentionRequest: {
      dry_run?: boolean;
    };
    SearchFilter: {
      channel_id?: string;
      channel_type?: number;
      content_type?: number;
      end_time?: number;
      from_uid?: string;
      keyword?: string;
      limit?: number;
      page?: number;
      payload?: {
        [key: string]: string;
      };
      payload_types?: number[];
      start_time?: number;
      topic?: string;
      uid: string;
    };
    SearchHit: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      end?: number;
      end_reason?: number;
      error?: string;
      event_meta?: components["schemas"]["EventMeta"];
      event_sync_hint?: components["schemas"]["SyncHint"];
      expire: number;
      from_uid: string;
      header: components["schemas"]["MessageHeader"];
      incomplete?: boolean;
      is_deleted?: number;
      message_id: number;
      message_idstr: string;
      message_seq: number;
      own_reaction?: string;
      payload: string;
      payload_json?: string;
      reactions?: components["schemas"]["ReactionCount"][];
      recalled?: boolean;
      setting: number;
      stream_data?: string;
      timestamp: number;
      topic?: string;
      updated_at_ms?: number;
      version?: string;
    };
    SearchRequest: {
      channel_id?: string;
      channel_type?: number;
      content_type?: number;
      end_time?: number;
      from_uid?: string;
      highlights?: string[];
      keyword?: string;
      limit?: number;
      page?: number;
      payload?: {
        [key: string]: string;
      };
      payload_types?: number[];
      start_time?: number;
      topic?: string;
      uid: string;
    };
    SearchResponse: {
      limit: number;
      messages: components["schemas"]["SearchHit"][];
      page: number;
      rebuilding: boolean;
      total: number;
      truncated?: boolean;
    };
    SearchStatus: {
      bytes: number;
      error: string;
      messages: number;
      more_waiting: boolean;
      rebuilding: boolean;
      slots: number;
      slots_done: number;
      waiting: number;
    };
    SendBan: {
      channel_id?: string;
      channel_type?: number;
      send_ban: number;
      send_ban_version: string;
      uid?: string;
    };
    SendBanResponse: {
      data: components["schemas"]["SendBan"];
      status: number;
    };
    SendBatchRequest: {
      check?: boolean;
      from_uid: string;
      header?: components["schemas"]["MessageFlags"];
      no_persist?: boolean;
      payload: string;
      red_dot?: boolean;
      subscribers: string[];
      sync_once?: boolean;
    };
    SendBatchResponse: {
      fail_uids: string[];
      reason: string[];
    };
    SendMessageRequest: {
      channel_id?: string;
      channel_type?: number;
      check?: boolean;
      client_msg_no?: string;
      expire?: number;
      from_uid?: string;
      header?: components["schemas"]["MessageFlags"];
      is_stream?: number;
      no_persist?: boolean;
      payload: string;
      red_dot?: boolean;
      sender_uid?: string;
      setting?: number;
      subscribers?: string[];
      sync_once?: boolean;
      topic?: string;
      wait?: boolean;
    };
    SendOutcome: {
      client_msg_no: string;
      message_id: number;
      message_idstr: string;
      message_seq: number;
      reason: number;
    };
    SendResponse: {
      client_msg_no: string;
      data: components["schemas"]["SendOutcome"];
      message_id: number;
      message_idstr: string;
      message_seq: number;
      reason: number;
      status: number;
    };
    SetConversationSettingsRequest: {
      channel_id: string;
      channel_type: number;
      mute_until?: number;
      notify?: string;
      pinned?: boolean;
      uid: string;
    };
    SetListRequest: {
      channel_id: string;
      channel_type: number;
      uids?: string[];
    };
    SetProfileRequest: {
      avatar?: string;
      channel_id?: string;
      channel_type?: number;
      extra?: string;
      history?: string;
      login_uid?: string;
      name?: string;
      post?: string;
    };
    SetReplicasRequest: {
      confirm?: boolean;
      dry_run?: boolean;
      replicas: number;
    };
    SetRoleRequest: {
      channel_id: string;
      channel_type: number;
      login_uid?: string;
      member_uid: string;
      role: number;
    };
    SetRuleRequest: {
      all?: boolean;
      channel_id?: string;
      channel_type?: number;
      login_uid?: string;
      max_age_seconds?: number;
      max_bytes?: number;
      max_count?: number;
    };
    SetTokenRequest: {
      device_flag?: number;
      device_level?: number;
      token: string;
      uid: string;
    };
    SetUnreadRequest: {
      channel_id: string;
      channel_type: number;
      readed_to_msg_seq?: number;
      uid: string;
      unread?: number;
    };
    SlotLeader: {
      id: number;
      leader_id: number;
    };
    SlotMoveStatus: {
      blocked: boolean;
      bytes_copied: number;
      channels_copied: number;
      from: number[];
      slot: number;
      stage: string;
      to: number[];
      waits_for: string;
    };
    SlotStatus: {
      behind: number[];
      committed: number;
      epoch: number;
      id: number;
      leader_id: number;
      moving_to: number;
      out_of_sync: number[];
      voters: number[];
    };
    SnapshotInfo: {
      checksum: number;
      data: components["schemas"]["DataInfo"];
      layout: string;
      snapshot: string;
      version: string;
    };
    StatsResponse: {
      at_ms: number;
      health: components["schemas"]["Health"];
      metrics: components["schemas"]["StatsSummary"];
      nodes: components["schemas"]["NodeStats"][];
      refusals: components["schemas"]["RefusalCount"][];
      refusals_since_start: components["schemas"]["RefusalCount"][];
      window_seconds: number;
    };
    StatsSeries: {
      connections: (number | null)[];
      cpu_percent: (number | null)[];
      disk_free_bytes: (number | null)[];
      disk_used_bytes: (number | null)[];
      hooks_waiting: (number | null)[];
      memory_bytes: (number | null)[];
      nodes: (number | null)[];
      recv_p50_ms: (number | null)[];
      recv_p99_ms: (number | null)[];
      recvs_per_second: (number | null)[];
      refused_per_second: (number | null)[];
      sendack_p50_ms: (number | null)[];
      sendack_p99_ms: (number | null)[];
      sends_per_second: (number | null)[];
      stored_per_second: (number | null)[];
      users_online: (number | null)[];
    };
    StatsSummary: {
      connections?: number | null;
      cpu_percent?: number | null;
      disk_free_bytes?: number | null;
      disk_used_bytes?: number | null;
      hooks_waiting?: number | null;
      memory_bytes?: number | null;
      nodes?: number | null;
      recv_p50_ms?: number | null;
      recv_p99_ms?: number | null;
      recvs_per_second?: number | null;
      refused_per_second?: number | null;
      sendack_p50_ms?: number | null;
      sendack_p99_ms?: number | null;
      sends_per_second?: number | null;
      stored_per_second?: number | null;
      users_online?: number | null;
    };
    Status: {
      status: number;
    };
    StoredClusterState: {
      feature_level: number;
      members: components["schemas"]["ClusterMember"][];
      settings: {
        [key: string]: string;
      };
      settings_revision: number;
    };
    SubscribersRequest: {
      channel_id: string;
      channel_type?: number;
      subscribers: string[];
    };
    SubscriptionKeys: {
      auth?: string;
      p256dh?: string;
    };
    SyncByChannelsRequest: {
      channels: components["schemas"]["ChannelParam"][];
      msg_count?: number;
      uid: string;
    };
    SyncCommandsRequest: {
      device_id?: string;
      limit?: number;
      uid: string;
    };
    SyncConversationSettingsRequest: {
      cursor?: string;
      limit?: number;
      peer_channel_id?: boolean;
      uid: string;
    };
    SyncConversationsRequest: {
      exclude_channel_types?: number[];
      last_msg_seqs?: string;
      msg_count?: number;
      only_unread?: number;
      page?: number;
      page_id?: number;
      page_size?: number;
      peer_channel_id?: boolean;
      uid: string;
      version?: components["schemas"]["LargeInteger"];
    };
    SyncEventsRequest: {
      channel_id: string;
      channel_type: number;
      client_msg_no: string;
      event_key?: string;
      from_msg_event_seq?: number;
      from_uid?: string;
      include_private?: number;
      limit?: number;
      login_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
    };
    SyncEventsResponse: {
      data: components["schemas"]["EventPage"];
      status: number;
    };
    SyncHint: {
      client_msg_no: string;
      from_msg_event_seq: number;
    };
    SyncMessagesBatchRequest: {
      items?: components["schemas"]["MessageRange"][];
      login_uid: string;
    };
    SyncMessagesBatchResponse: {
      items: components["schemas"]["BatchPage"][];
    };
    SyncMessagesRequest: {
      channel_id: string;
      channel_type: number;
      end_message_seq?: number;
      event_summary_mode?: string;
      limit?: number;
      login_uid: string;
      no_placeholders?: boolean;
      peer_channel_id?: boolean;
      pull_mode?: number;
      start_message_seq?: number;
    };
    SystemUidsRequest: {
      uids?: string[];
    };
    TempSubscribersRequest: {
      channel_id: string;
      uids: string[];
    };
    TimelineResponse: {
      complete_since_ms?: number | null;
      more: boolean;
      nodes: components["schemas"]["NodeCoverage"][];
      steps: components["schemas"]["TimelineRow"][];
    };
    TimelineRow: {
      at_ms: number;
      at_us: number;
      channel_id?: string | null;
      channel_type?: number | null;
      client_msg_no: string;
      code?: number | null;
      conn_id?: number | null;
      count?: number | null;
      device_flag?: number | null;
      device_id?: string | null;
      device_level?: number | null;
      error?: string | null;
      event?: string | null;
      is_retry?: boolean | null;
      message_idstr: string;
      message_seq?: number | null;
      node_id: number;
      outcome?: string | null;
      reason?: string | null;
      receiver?: string | null;
      shard: number;
      since_send_us?: number | null;
      step: string;
      stored_as?: string | null;
      uid: string;
    };
    TraceRequest: {
      client_msg_no: string;
    };
    TraceResponse: {
      complete_since_ms?: number | null;
      more: boolean;
      nodes: components["schemas"]["NodeCoverage"][];
      spans: number;
      trace_id: string;
    };
    TransferSlotRequest: {
      node_id: number;
      slot: number;
    };
    UidsResponse: {
      uids: string[];
    };
    UnfinishedChange: {
      description: string;
      kind: string;
      node_id: number;
      slots: number[];
      waits_for: string;
    };
    Unhealthy: {
      message: string;
      status: string;
    };
    UninstallRequest: {
      node_id?: number;
      plugin_no: string;
    };
    UnreadTotalResponse: {
      conversations: number;
      is_partial: boolean;
      unread: number;
    };
    UnregisterDeviceRequest: {
      device_id: string;
      uid: string;
    };
    UpdateMessageRequest: {
      channel_id: string;
      channel_type: number;
      expected_content_epoch: string;
      expected_version: string;
      login_uid?: string;
      message_id?: components["schemas"]["LargeInteger"];
      message_idstr?: string;
      payload: string;
      request_id: string;
    };
    UpdateMessageResponse: {
      data: components["schemas"]["MessageVersion"];
      status: number;
    };
    UpgradeRequest: {
      dry_run?: boolean;
    };
    UpgradeResult: {
      feature_level: number;
      previous_level: number;
      warnings?: string[];
    };
    UploadRequest: {
      avatar?: boolean;
      channel_id?: string;
      channel_type?: number;
      content_type?: string;
      login_uid: string;
      name?: string;
      size: number;
    };
    UploadResponse: {
      expires_in: number;
      file_id: string;
      headers: {
        [key: string]: string;
      };
      upload_url: string;
      url: string;
    };
    UpstreamNode: {
      allow_vote: number;
      api_server_addr: string;
      app_version: string;
      cluster_addr: string;
      config_version: number;
      export_count: number;
      id: number;
      import_count: number;
      is_leader: number;
      online: number;
      role: number;
      slot_count: number;
      slot_leader_count: number;
      status: number;
      status_format: string;
      uptime: string;
    };
    UpstreamNodeList: {
      data: components["schemas"]["UpstreamNode"][];
      total: number;
    };
    UpstreamSlot: {
      channel_count: number;
      id: number;
      leader_id: number;
      log_index: number;
      replicas: number[];
      status: number;
      status_format: string;
      term: number;
    };
    UpstreamSlotList: {
      data: components["schemas"]["UpstreamSlot"][];
      total: number;
    };
    UserParam: {
      uid: string;
    };
    UserReaction: {
      emoji: string;
      is_deleted: number;
      message_idstr: string;
      message_seq: number;
      seq: number;
      uid: string;
      updated_at_ms: number;
    };
    UserSendBanRequest: {
      expected_version?: string;
      send_ban: number;
      uid: string;
    };
    UserSummary: {
      devices: components["schemas"]["Device"][];
      uid: string;
    };
    UserSummaryPage: {
      items: components["schemas"]["UserSummary"][];
      next: string;
    };
    Varz: {
      api_url: string;
      commit: string;
      commit_date: string;
      connections: number;
      conns?: components["schemas"]["Connection"][];
      conversation_cache_count: number;
      cpu: number;
      goroutine: number;
      in_bytes: number;
      in_msgs: number;
      manager_addr: string;
      manager_on: number;
      manager_token_on: number;
      manager_uid: string;
      mem: number;
      out_bytes: number;
      out_msgs: number;
      retry_queue: number;
      server_id: string;
      server_name: string;
      slow_clients: number;
      tcp_addr: string;
      tree_state: string;
      uptime: string;
      user_handler_conn_count: number;
      user_handler_count: number;
      version: string;
      ws_addr: string;
      wss_addr: string;
    };
    OwnRouteRequest: Record<string, never>;
    RenewSessionRequest: {
      device_id: string;
      previous_token: string;
      token: string;
    };
    RenewSessionResponse: {
      renewed: boolean;
    };
    ClientRoutes: {
      "/account/delete": {
        request: {
          confirm_uid: string;
        };
        response: components["schemas"]["Status"];
      };
      "/account/devices": {
        request: Record<string, never>;
        response: components["schemas"]["AccountDevicesResponse"];
      };
      "/account/devices/end": {
        request: {
          all?: boolean;
          device_id?: string;
          token_issued_at_ms?: number;
        };
        response: components["schemas"]["Status"];
      };
      "/account/export": {
        request: {
          cursor?: string;
        };
        response: components["schemas"]["ExportPage"];
      };
      "/channel/messagesync": {
        request: {
          channel_id: string;
          channel_type: number;
          end_message_seq?: number;
          event_summary_mode?: string;
          limit?: number;
          no_placeholders?: boolean;
          pull_mode?: number;
          start_message_seq?: number;
        };
        response: components["schemas"]["MessagePage"];
      };
      "/channel/messageupdates": {
        request: {
          channel_id: string;
          channel_type: number;
          include_streams?: boolean;
          limit?: number;
          update_cursor?: string;
        };
        response: components["schemas"]["MessageUpdatesResponse"];
      };
      "/channel/pins": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["PinsResponse"];
      };
      "/channel/reactions": {
        request: {
          channel_id: string;
          channel_type: number;
          cursor?: string;
          limit?: number;
        };
        response: components["schemas"]["ReactionsResponse"];
      };
      "/channel/receipts": {
        request: {
          channel_id: string;
          channel_type: number;
          cursor?: string;
          limit?: number;
          message_seq?: number;
        };
        response: components["schemas"]["ReceiptsResponse"];
      };
      "/conversation/list": {
        request: {
          cursor?: string;
          limit?: number;
        };
        response: components["schemas"]["ConversationListResponse"];
      };
      "/conversation/retry": {
        request: {
          channels: components["schemas"]["ChannelParam"][];
        };
        response: components["schemas"]["ConversationListResponse"];
      };
      "/conversation/sync": {
        request: {
          exclude_channel_types?: number[];
          last_msg_seqs?: string;
          msg_count?: number;
          only_unread?: number;
          page?: number;
          page_id?: number;
          page_size?: number;
          version?: components["schemas"]["LargeInteger"];
        };
        response: components["schemas"]["Conversation"][];
      };
      "/conversation/unread": {
        request: {
          include_muted?: boolean;
        };
        response: components["schemas"]["UnreadTotalResponse"];
      };
      "/conversations/activate": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/clearUnread": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/delete": {
        request: {
          channel_id: string;
          channel_type: number;
          deleted_to_msg_seq?: number;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/mentions": {
        request: Record<string, never>;
        response: components["schemas"]["MentionsResponse"];
      };
      "/conversations/read": {
        request: {
          channel_id: string;
          channel_type: number;
          message_seq: number;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/setUnread": {
        request: {
          channel_id: string;
          channel_type: number;
          readed_to_msg_seq?: number;
          unread?: number;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/settings": {
        request: {
          channel_id: string;
          channel_type: number;
          mute_until?: number;
          notify?: string;
          pinned?: boolean;
        };
        response: components["schemas"]["Status"];
      };
      "/conversations/settings/sync": {
        request: {
          cursor?: string;
          limit?: number;
        };
        response: components["schemas"]["ConversationSettingsResponse"];
      };
      "/directory/search": {
        request: {
          query?: string;
        };
        response: components["schemas"]["DirectorySearchResponse"];
      };
      "/file/upload": {
        request: {
          avatar?: boolean;
          channel_id?: string;
          channel_type?: number;
          content_type?: string;
          name?: string;
          size: number;
        };
        response: components["schemas"]["UploadResponse"];
      };
      "/group/accept": {
        request: {
          channel_id: string;
          channel_type: number;
          ownership?: boolean;
        };
        response: components["schemas"]["Status"];
      };
      "/group/add": {
        request: {
          channel_id: string;
          channel_type: number;
          uids: string[];
        };
        response: components["schemas"]["InvitedResponse"];
      };
      "/group/ban": {
        request: {
          channel_id: string;
          channel_type: number;
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/group/create": {
        request: {
          avatar?: string;
          extra?: string;
          history?: string;
          name?: string;
          post?: string;
          request_id: string;
          uids?: string[];
        };
        response: components["schemas"]["CreateGroupResponse"];
      };
      "/group/decline": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["Status"];
      };
      "/group/disband": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["Status"];
      };
      "/group/invitations": {
        request: Record<string, never>;
        response: components["schemas"]["InvitationsResponse"];
      };
      "/group/join": {
        request: {
          link: string;
        };
        response: components["schemas"]["ChannelRef"];
      };
      "/group/leave": {
        request: {
          channel_id: string;
          channel_type: number;
        };
        response: components["schemas"]["Status"];
      };
      "/group/link/create": {
        request: {
          channel_id: string;
          channel_type: number;
          seconds?: number;
          uses?: number;
        };
        response: components["schemas"]["CreateLinkResponse"];
      };
      "/group/link/revoke": {
        request: {
          link: string;
        };
        response: components["schemas"]["Status"];
      };
      "/group/list": {
        request: {
          cursor?: string;
          limit?: number;
        };
        response: components["schemas"]["ListGroupsResponse"];
      };
      "/group/members": {
        request: {
          channel_id: string;
          channel_type: number;
          cursor?: string;
          limit?: number;
        };
        response: components["schemas"]["GroupMembersResponse"];
      };
      "/group/moderation": {
        request: {
          channel_id: string;
          channel_type: number;
          cursor?: string;
        };
        response: components["schemas"]["ModerationResponse"];
      };
      "/group/mute": {
        request: {
          channel_id: string;
          channel_type: number;
          seconds: number;
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/group/preview": {
        request: {
          link: string;
        };
        response: components["schemas"]["GroupPreview"];
      };
      "/group/remove": {
        request: {
          channel_id: string;
          channel_type: number;
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/group/role": {
        request: {
          channel_id: string;
          channel_type: number;
          member_uid: string;
          role: number;
        };
        response: components["schemas"]["InvitedResponse"];
      };
      "/group/unban": {
        request: {
          channel_id: string;
          channel_type: number;
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/group/uninvite": {
        request: {
          channel_id: string;
          channel_type: number;
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/message/pin": {
        request: {
          channel_id: string;
          channel_type: number;
          message_id?: components["schemas"]["LargeInteger"];
          message_idstr?: string;
          pinned?: boolean;
        };
        response: components["schemas"]["Status"];
      };
      "/message/react": {
        request: {
          channel_id: string;
          channel_type: number;
          emoji?: string;
          message_id?: components["schemas"]["LargeInteger"];
          message_idstr?: string;
        };
        response: components["schemas"]["Status"];
      };
      "/message/recall": {
        request: {
          channel_id: string;
          channel_type: number;
          message_id?: components["schemas"]["LargeInteger"];
          message_idstr?: string;
        };
        response: components["schemas"]["UpdateMessageResponse"];
      };
      "/message/report": {
        request: {
          channel_id: string;
          channel_type: number;
          message_id?: components["schemas"]["LargeInteger"];
          message_idstr?: string;
          reason?: string;
        };
        response: components["schemas"]["Status"];
      };
      "/message/search": {
        request: {
          channel_id?: string;
          channel_type?: number;
          content_type?: number;
          end_time?: number;
          from_uid?: string;
          keyword?: string;
          limit?: number;
          page?: number;
          payload?: {
            [key: string]: string;
          };
          payload_types?: number[];
          start_time?: number;
          topic?: string;
        };
        response: components["schemas"]["SearchHit"][];
      };
      "/message/sync": {
        request: {
          device_id?: string;
          limit?: number;
        };
        response: components["schemas"]["Message"][];
      };
      "/message/syncack": {
        request: {
          device_id?: string;
          last_message_seq: number;
        };
        response: components["schemas"]["Status"];
      };
      "/message/update": {
        request: {
          channel_id: string;
          channel_type: number;
          expected_content_epoch: string;
          expected_version: string;
          message_id?: components["schemas"]["LargeInteger"];
          message_idstr?: string;
          payload: string;
          request_id: string;
        };
        response: components["schemas"]["UpdateMessageResponse"];
      };
      "/notifications/config": {
        request: Record<string, never>;
        response: components["schemas"]["NotificationConfig"];
      };
      "/notifications/register": {
        request: {
          device_id: string;
          endpoint?: string;
          keys?: components["schemas"]["SubscriptionKeys"];
          platform: string;
          preview?: boolean;
          token?: string;
        };
        response: components["schemas"]["Status"];
      };
      "/notifications/unregister": {
        request: {
          device_id: string;
        };
        response: components["schemas"]["Status"];
      };
      "/profile/get": {
        request: {
          channels?: components["schemas"]["ChannelParam"][];
        };
        response: components["schemas"]["ProfilesResponse"];
      };
      "/profile/set": {
        request: {
          avatar?: string;
          channel_id?: string;
          channel_type?: number;
          extra?: string;
          history?: string;
          name?: string;
          post?: string;
        };
        response: components["schemas"]["Status"];
      };
      "/route": {
        request: Record<string, never>;
        response: components["schemas"]["ClientAddresses"];
      };
      "/session/renew": {
        request: {
          device_id: string;
          previous_token: string;
          token: string;
        };
        response: components["schemas"]["RenewSessionResponse"];
      };
      "/user/block": {
        request: {
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
      "/user/blocked": {
        request: Record<string, never>;
        response: components["schemas"]["UidsResponse"];
      };
      "/user/online": {
        request: {
          uids?: string[];
        };
        response: components["schemas"]["UidsResponse"];
      };
      "/user/privacy": {
        request: {
          hide_receipts?: boolean;
          online?: string;
          require_invitations?: boolean;
          unlisted?: boolean;
        };
        response: components["schemas"]["PrivacySettings"];
      };
      "/user/report": {
        request: {
          reason?: string;
          reported_uid: string;
        };
        response: components["schemas"]["Status"];
      };
      "/user/unblock": {
        request: {
          uids: string[];
        };
        response: components["schemas"]["Status"];
      };
    };
  };
  responses: never;
  parameters: never;
  requestBodies: never;
  headers: never;
  pathItems: never;
}
export type AcceptRequest = components["schemas"]["AcceptRequest"];
export type AcceptedChange = components["schemas"]["AcceptedChange"];
export type AccountDevice = components["schemas"]["AccountDevice"];
export type AccountDevicesRequest = components["schemas"]["AccountDevicesRequest"];
export type AccountDevicesResponse = components["schemas"]["AccountDevicesResponse"];
export type AckCommandsRequest = components["schemas"]["AckCommandsRequest"];
export type AddSubscribersRequest = components["schemas"]["AddSubscribersRequest"];
export type AppendEventRequest = components["schemas"]["AppendEventRequest"];
export type AppendEventResponse = components["schemas"]["AppendEventResponse"];
export type AppendedEvent = components["schemas"]["AppendedEvent"];
export type BatchPage = components["schemas"]["BatchPage"];
export type BindRequest = components["schemas"]["BindRequest"];
export type BlockRequest = components["schemas"]["BlockRequest"];
export type BlockedUsersRequest = components["schemas"]["BlockedUsersRequest"];
export type ChangeListRequest = components["schemas"]["ChangeListRequest"];
export type ChangeMembersRequest = components["schemas"]["ChangeMembersRequest"];
export type ChannelInfo = components["schemas"]["ChannelInfo"];
export type ChannelParam = components["schemas"]["ChannelParam"];
export type ChannelRef = components["schemas"]["ChannelRef"];
export type ChannelRefPage = components["schemas"]["ChannelRefPage"];
export type ChannelSendBanRequest = components["schemas"]["ChannelSendBanRequest"];
export type ChannelSettings = components["schemas"]["ChannelSettings"];
export type ChannelSummary = components["schemas"]["ChannelSummary"];
export type ChannelSummaryPage = components["schemas"]["ChannelSummaryPage"];
export type ClientAddresses = components["schemas"]["ClientAddresses"];
export type ClockConfirmation = components["schemas"]["ClockConfirmation"];
export type ClockReport = components["schemas"]["ClockReport"];
export type CloseConnectionRequest = components["schemas"]["CloseConnectionRequest"];
export type ClusterMember = components["schemas"]["ClusterMember"];
export type ClusterSlot = components["schemas"]["ClusterSlot"];
export type ClusterStatus = components["schemas"]["ClusterStatus"];
export type CompactionReport = components["schemas"]["CompactionReport"];
export type ConfigField = components["schemas"]["ConfigField"];
export type ConfigTemplate = components["schemas"]["ConfigTemplate"];
export type ConfigurePluginRequest = components["schemas"]["ConfigurePluginRequest"];
export type Connection = components["schemas"]["Connection"];
export type ConnectionPage = components["schemas"]["ConnectionPage"];
export type Conversation = components["schemas"]["Conversation"];
export type ConversationListItem = components["schemas"]["ConversationListItem"];
export type ConversationListResponse = components["schemas"]["ConversationListResponse"];
export type ConversationParam = components["schemas"]["ConversationParam"];
export type ConversationSettings = components["schemas"]["ConversationSettings"];
export type ConversationSettingsItem = components["schemas"]["ConversationSettingsItem"];
export type ConversationSettingsResponse = components["schemas"]["ConversationSettingsResponse"];
export type CountUnreadRequest = components["schemas"]["CountUnreadRequest"];
export type CreateChannelRequest = components["schemas"]["CreateChannelRequest"];
export type CreateGroupRequest = components["schemas"]["CreateGroupRequest"];
export type CreateGroupResponse = components["schemas"]["CreateGroupResponse"];
export type CreateLinkRequest = components["schemas"]["CreateLinkRequest"];
export type CreateLinkResponse = components["schemas"]["CreateLinkResponse"];
export type DataInfo = components["schemas"]["DataInfo"];
export type DeadLetterCount = components["schemas"]["DeadLetterCount"];
export type DeadLetterDetails = components["schemas"]["DeadLetterDetails"];
export type DeadLetterSelection = components["schemas"]["DeadLetterSelection"];
export type DeadLetterSubject = components["schemas"]["DeadLetterSubject"];
export type DeadLetterSummary = components["schemas"]["DeadLetterSummary"];
export type DeadLetterSummaryPage = components["schemas"]["DeadLetterSummaryPage"];
export type DeclineRequest = components["schemas"]["DeclineRequest"];
export type DeleteAccountRequest = components["schemas"]["DeleteAccountRequest"];
export type DeleteConversationRequest = components["schemas"]["DeleteConversationRequest"];
export type DeleteMessagesRequest = components["schemas"]["DeleteMessagesRequest"];
export type DeletedMessages = components["schemas"]["DeletedMessages"];
export type DeletedSeqs = components["schemas"]["DeletedSeqs"];
export type Device = components["schemas"]["Device"];
export type DeviceConnection = components["schemas"]["DeviceConnection"];
export type DevicePush = components["schemas"]["DevicePush"];
export type DirectorySearchRequest = components["schemas"]["DirectorySearchRequest"];
export type DirectorySearchResponse = components["schemas"]["DirectorySearchResponse"];
export type Empty = components["schemas"]["Empty"];
export type EndBackupRequest = components["schemas"]["EndBackupRequest"];
export type EndDeviceRequest = components["schemas"]["EndDeviceRequest"];
export type EraseChannelRequest = components["schemas"]["EraseChannelRequest"];
export type EraseReport = components["schemas"]["EraseReport"];
export type EraseStats = components["schemas"]["EraseStats"];
export type EraseUserRequest = components["schemas"]["EraseUserRequest"];
export type ErrorBody = components["schemas"]["ErrorBody"];
export type EventMeta = components["schemas"]["EventMeta"];
export type EventPage = components["schemas"]["EventPage"];
export type EventRow = components["schemas"]["EventRow"];
export type ExportPage = components["schemas"]["ExportPage"];
export type ExportRequest = components["schemas"]["ExportRequest"];
export type ExportedAccount = components["schemas"]["ExportedAccount"];
export type ExportedConversation = components["schemas"]["ExportedConversation"];
export type FeedStatus = components["schemas"]["FeedStatus"];
export type FindMessageRequest = components["schemas"]["FindMessageRequest"];
export type FindMessagesRequest = components["schemas"]["FindMessagesRequest"];
export type GroupInfo = components["schemas"]["GroupInfo"];
export type GroupLink = components["schemas"]["GroupLink"];
export type GroupMember = components["schemas"]["GroupMember"];
export type GroupMembersRequest = components["schemas"]["GroupMembersRequest"];
export type GroupMembersResponse = components["schemas"]["GroupMembersResponse"];
export type GroupMute = components["schemas"]["GroupMute"];
export type GroupParam = components["schemas"]["GroupParam"];
export type GroupPreview = components["schemas"]["GroupPreview"];
export type Health = components["schemas"]["Health"];
export type HealthCode = components["schemas"]["HealthCode"];
export type HealthProblem = components["schemas"]["HealthProblem"];
export type HealthState = components["schemas"]["HealthState"];
export type Healthy = components["schemas"]["Healthy"];
export type HistoryResponse = components["schemas"]["HistoryResponse"];
export type HookCall = components["schemas"]["HookCall"];
export type HookStatus = components["schemas"]["HookStatus"];
export type ImportRequest = components["schemas"]["ImportRequest"];
export type ImportedMessage = components["schemas"]["ImportedMessage"];
export type InterceptorStatus = components["schemas"]["InterceptorStatus"];
export type Invitation = components["schemas"]["Invitation"];
export type InvitationsRequest = components["schemas"]["InvitationsRequest"];
export type InvitationsResponse = components["schemas"]["InvitationsResponse"];
export type InvitedResponse = components["schemas"]["InvitedResponse"];
export type LaneSummary = components["schemas"]["LaneSummary"];
export type LargeInteger = components["schemas"]["LargeInteger"];
export type LeaveGroupRequest = components["schemas"]["LeaveGroupRequest"];
export type LinkRequest = components["schemas"]["LinkRequest"];
export type ListConversationsRequest = components["schemas"]["ListConversationsRequest"];
export type ListEntry = components["schemas"]["ListEntry"];
export type ListEntryPage = components["schemas"]["ListEntryPage"];
export type ListGroupsRequest = components["schemas"]["ListGroupsRequest"];
export type ListGroupsResponse = components["schemas"]["ListGroupsResponse"];
export type LocateResult = components["schemas"]["LocateResult"];
export type LocatedMessage = components["schemas"]["LocatedMessage"];
export type LoggerSettings = components["schemas"]["LoggerSettings"];
export type MarkReadRequest = components["schemas"]["MarkReadRequest"];
export type MaxMessageSeq = components["schemas"]["MaxMessageSeq"];
export type Membership = components["schemas"]["Membership"];
export type Mention = components["schemas"]["Mention"];
export type MentionsRequest = components["schemas"]["MentionsRequest"];
export type MentionsResponse = components["schemas"]["MentionsResponse"];
export type Message = components["schemas"]["Message"];
export type MessageFlags = components["schemas"]["MessageFlags"];
export type MessageHeader = components["schemas"]["MessageHeader"];
export type MessagePage = components["schemas"]["MessagePage"];
export type MessagePin = components["schemas"]["MessagePin"];
export type MessagePreview = components["schemas"]["MessagePreview"];
export type MessageRange = components["schemas"]["MessageRange"];
export type MessageReactions = components["schemas"]["MessageReactions"];
export type MessageReader = components["schemas"]["MessageReader"];
export type MessageTarget = components["schemas"]["MessageTarget"];
export type MessageUpdate = components["schemas"]["MessageUpdate"];
export type MessageUpdatesRequest = components["schemas"]["MessageUpdatesRequest"];
export type MessageUpdatesResponse = components["schemas"]["MessageUpdatesResponse"];
export type MessageVersion = components["schemas"]["MessageVersion"];
export type MigrateSlotRequest = components["schemas"]["MigrateSlotRequest"];
export type MigrationResult = components["schemas"]["MigrationResult"];
export type ModerationRequest = components["schemas"]["ModerationRequest"];
export type ModerationResponse = components["schemas"]["ModerationResponse"];
export type MoveReplicaRequest = components["schemas"]["MoveReplicaRequest"];
export type MuteRequest = components["schemas"]["MuteRequest"];
export type NodeCoverage = components["schemas"]["NodeCoverage"];
export type NodeSettings = components["schemas"]["NodeSettings"];
export type NodeStats = components["schemas"]["NodeStats"];
export type NodeStatus = components["schemas"]["NodeStatus"];
export type NotReady = components["schemas"]["NotReady"];
export type NotificationConfig = components["schemas"]["NotificationConfig"];
export type NotificationConfigRequest = components["schemas"]["NotificationConfigRequest"];
export type NotificationStatus = components["schemas"]["NotificationStatus"];
export type OnlineDevice = components["schemas"]["OnlineDevice"];
export type OnlineUsersRequest = components["schemas"]["OnlineUsersRequest"];
export type OutputLine = components["schemas"]["OutputLine"];
export type PassStats = components["schemas"]["PassStats"];
export type PinMessageRequest = components["schemas"]["PinMessageRequest"];
export type PinsRequest = components["schemas"]["PinsRequest"];
export type PinsResponse = components["schemas"]["PinsResponse"];
export type PlannedMove = components["schemas"]["PlannedMove"];
export type PlannerRequest = components["schemas"]["PlannerRequest"];
export type Plugin = components["schemas"]["Plugin"];
export type PluginBinding = components["schemas"]["PluginBinding"];
export type PluginFile = components["schemas"]["PluginFile"];
export type PrivacyChange = components["schemas"]["PrivacyChange"];
export type PrivacySettings = components["schemas"]["PrivacySettings"];
export type Profile = components["schemas"]["Profile"];
export type ProfilesRequest = components["schemas"]["ProfilesRequest"];
export type ProfilesResponse = components["schemas"]["ProfilesResponse"];
export type PushServiceStatus = components["schemas"]["PushServiceStatus"];
export type QuitDevicesRequest = components["schemas"]["QuitDevicesRequest"];
export type ReactRequest = components["schemas"]["ReactRequest"];
export type ReactionCount = components["schemas"]["ReactionCount"];
export type ReactionsRequest = components["schemas"]["ReactionsRequest"];
export type ReactionsResponse = components["schemas"]["ReactionsResponse"];
export type ReadBackupRequest = components["schemas"]["ReadBackupRequest"];
export type ReadPosition = components["schemas"]["ReadPosition"];
export type ReadStateItem = components["schemas"]["ReadStateItem"];
export type ReadStateResponse = components["schemas"]["ReadStateResponse"];
export type Ready = components["schemas"]["Ready"];
export type ReceiptsRequest = components["schemas"]["ReceiptsRequest"];
export type ReceiptsResponse = components["schemas"]["ReceiptsResponse"];
export type RefusalCount = components["schemas"]["RefusalCount"];
export type RegisterDeviceRequest = components["schemas"]["RegisterDeviceRequest"];
export type RemainingData = components["schemas"]["RemainingData"];
export type RemoveNodesRequest = components["schemas"]["RemoveNodesRequest"];
export type RepairNodeRequest = components["schemas"]["RepairNodeRequest"];
export type ReplaceNodeRequest = components["schemas"]["ReplaceNodeRequest"];
export type Report = components["schemas"]["Report"];
export type ReportIdParam = components["schemas"]["ReportIdParam"];
export type ReportMessageRequest = components["schemas"]["ReportMessageRequest"];
export type ReportPage = components["schemas"]["ReportPage"];
export type ReportUserRequest = components["schemas"]["ReportUserRequest"];
export type ReportedMessage = components["schemas"]["ReportedMessage"];
export type RestoreEpoch = components["schemas"]["RestoreEpoch"];
export type RestoreHistory = components["schemas"]["RestoreHistory"];
export type RetentionStatus = components["schemas"]["RetentionStatus"];
export type RetryConversationsRequest = components["schemas"]["RetryConversationsRequest"];
export type RevokeLinkRequest = components["schemas"]["RevokeLinkRequest"];
export type RouteGroup = components["schemas"]["RouteGroup"];
export type Rule = components["schemas"]["Rule"];
export type RuleScope = components["schemas"]["RuleScope"];
export type RunRetentionRequest = components["schemas"]["RunRetentionRequest"];
export type SearchFilter = components["schemas"]["SearchFilter"];
export type SearchHit = components["schemas"]["SearchHit"];
export type SearchRequest = components["schemas"]["SearchRequest"];
export type SearchResponse = components["schemas"]["SearchResponse"];
export type SearchStatus = components["schemas"]["SearchStatus"];
export type SendBan = components["schemas"]["SendBan"];
export type SendBanResponse = components["schemas"]["SendBanResponse"];
export type SendBatchRequest = components["schemas"]["SendBatchRequest"];
export type SendBatchResponse = components["schemas"]["SendBatchResponse"];
export type SendMessageRequest = components["schemas"]["SendMessageRequest"];
export type SendOutcome = components["schemas"]["SendOutcome"];
export type SendResponse = components["schemas"]["SendResponse"];
export type SetConversationSettingsRequest = components["schemas"]["SetConversationSettingsRequest"];
export type SetListRequest = components["schemas"]["SetListRequest"];
export type SetProfileRequest = components["schemas"]["SetProfileRequest"];
export type SetReplicasRequest = components["schemas"]["SetReplicasRequest"];
export type SetRoleRequest = components["schemas"]["SetRoleRequest"];
export type SetRuleRequest = components["schemas"]["SetRuleRequest"];
export type SetTokenRequest = components["schemas"]["SetTokenRequest"];
export type SetUnreadRequest = components["schemas"]["SetUnreadRequest"];
export type SlotLeader = components["schemas"]["SlotLeader"];
export type SlotMoveStatus = components["schemas"]["SlotMoveStatus"];
export type SlotStatus = components["schemas"]["SlotStatus"];
export type SnapshotInfo = components["schemas"]["SnapshotInfo"];
export type StatsResponse = components["schemas"]["StatsResponse"];
export type StatsSeries = components["schemas"]["StatsSeries"];
export type StatsSummary = components["schemas"]["StatsSummary"];
export type Status = components["schemas"]["Status"];
export type StoredClusterState = components["schemas"]["StoredClusterState"];
export type SubscribersRequest = components["schemas"]["SubscribersRequest"];
export type SubscriptionKeys = components["schemas"]["SubscriptionKeys"];
export type SyncByChannelsRequest = components["schemas"]["SyncByChannelsRequest"];
export type SyncCommandsRequest = components["schemas"]["SyncCommandsRequest"];
export type SyncConversationSettingsRequest = components["schemas"]["SyncConversationSettingsRequest"];
export type SyncConversationsRequest = components["schemas"]["SyncConversationsRequest"];
export type SyncEventsRequest = components["schemas"]["SyncEventsRequest"];
export type SyncEventsResponse = components["schemas"]["SyncEventsResponse"];
export type SyncHint = components["schemas"]["SyncHint"];
export type SyncMessagesBatchRequest = components["schemas"]["SyncMessagesBatchRequest"];
export type SyncMessagesBatchResponse = components["schemas"]["SyncMessagesBatchResponse"];
export type SyncMessagesRequest = components["schemas"]["SyncMessagesRequest"];
export type SystemUidsRequest = components["schemas"]["SystemUidsRequest"];
export type TempSubscribersRequest = components["schemas"]["TempSubscribersRequest"];
export type TimelineResponse = components["schemas"]["TimelineResponse"];
export type TimelineRow = components["schemas"]["TimelineRow"];
export type TraceRequest = components["schemas"]["TraceRequest"];
export type TraceResponse = components["schemas"]["TraceResponse"];
export type TransferSlotRequest = components["schemas"]["TransferSlotRequest"];
export type UidsResponse = components["schemas"]["UidsResponse"];
export type UnfinishedChange = components["schemas"]["UnfinishedChange"];
export type Unhealthy = components["schemas"]["Unhealthy"];
export type UninstallRequest = components["schemas"]["UninstallRequest"];
export type UnreadTotalResponse = components["schemas"]["UnreadTotalResponse"];
export type UnregisterDeviceRequest = components["schemas"]["UnregisterDeviceRequest"];
export type UpdateMessageRequest = components["schemas"]["UpdateMessageRequest"];
export type UpdateMessageResponse = components["schemas"]["UpdateMessageResponse"];
export type UpgradeRequest = components["schemas"]["UpgradeRequest"];
export type UpgradeResult = components["schemas"]["UpgradeResult"];
export type UploadRequest = components["schemas"]["UploadRequest"];
export type UploadResponse = components["schemas"]["UploadResponse"];
export type UpstreamNode = components["schemas"]["UpstreamNode"];
export type UpstreamNodeList = components["schemas"]["UpstreamNodeList"];
export type UpstreamSlot = components["schemas"]["UpstreamSlot"];
export type UpstreamSlotList = components["schemas"]["UpstreamSlotList"];
export type UserParam = components["schemas"]["UserParam"];
export type UserReaction = components["schemas"]["UserReaction"];
export type UserSendBanRequest = components["schemas"]["UserSendBanRequest"];
export type UserSummary = components["schemas"]["UserSummary"];
export type UserSummaryPage = components["schemas"]["UserSummaryPage"];
export type Varz = components["schemas"]["Varz"];
export type OwnRouteRequest = components["schemas"]["OwnRouteRequest"];
export type RenewSessionRequest = components["schemas"]["RenewSessionRequest"];
export type RenewSessionResponse = components["schemas"]["RenewSessionResponse"];
export type ClientRoutes = components["schemas"]["ClientRoutes"];
export type $defs = Record<string, never>;
export type operations = Record<string, never>;

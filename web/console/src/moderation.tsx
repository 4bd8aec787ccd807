// The buttons that remove a message or ban a user.

import type { ChannelInfo, Message } from "../../api-types";
import { get, post } from "./api";
import { t } from "./i18n";
import { type Channel, PERSON, channelKey, participants } from "./model";
import { Action, usePermission } from "./ui";

export function MessageActions({ channel, message, reload }: { channel: Channel; message: Message; reload(): void }) {
  const target = { ...channelKey(channel), login_uid: participants(channel)?.[0] };
  return (
    <div class="tools">
      {!message.recalled && (
        <Action
          resource="messages"
          confirm={t("Recall this message? Users will see a notice in its place.")}
          run={() => post("/message/recall", { ...target, message_idstr: message.message_idstr }).then(reload)}
        >
          {t("Recall")}
        </Action>
      )}
      <Action
        resource="messages"
        confirm={t("Delete this message permanently for all users?")}
        run={() => post("/message/delete", { ...target, message_seqs: [message.message_seq] }).then(reload)}
      >
        {t("Delete")}
      </Action>
    </div>
  );
}

/** The route clears each flag that a request omits, so the request repeats the current ones. */
async function setBan(uid: string, ban: boolean) {
  const channel = { channel_id: uid, channel_type: PERSON };
  const info = await get<ChannelInfo>("/channel/info", channel);
  const { allow_comments, allow_stranger, disband, large, whitelist_only } = info;
  await post("/channel/info", { ...channel, allow_comments, allow_stranger, disband, large, whitelist_only, ban });
}

export function UserActions({ uid, info, reload }: { uid: string; info: ChannelInfo; reload(): void }) {
  const mayChangeFlags = usePermission("channels:w");
  return (
    <div class="tools">
      <Action
        resource="users"
        confirm={info.send_ban ? "" : t("Ban {0} from sending? The user can still log in and read.", uid)}
        run={() => post("/user/send_ban", { uid, send_ban: Number(!info.send_ban) }).then(reload)}
      >
        {info.send_ban ? t("Allow sending") : t("Ban from sending")}
      </Action>
      {mayChangeFlags && (
        <Action
          resource="users"
          confirm={info.ban ? "" : t("Ban {0}? The user is disconnected and cannot log in.", uid)}
          run={() => setBan(uid, !info.ban).then(reload)}
        >
          {info.ban ? t("Lift ban") : t("Ban")}
        </Action>
      )}
    </div>
  );
}

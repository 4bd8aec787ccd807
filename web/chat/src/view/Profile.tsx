// The dialog with the user's own profile and block list.

import { useRef } from "preact/hooks";
import type { Channel } from "../../../client/src";
import { person } from "../channels";
import type { Chat } from "../chat";
import { t } from "../i18n";
import { NAME_MAX } from "../limits";
import { avatarImage } from "../payload";
import { Avatar, UserRow } from "./components";
import { Dialog, type DialogProps, useAction } from "./Dialog";

/** Edits the name and the picture of `group`, or else of the user. */
export function ProfileForm({
  chat,
  group,
  action,
}: {
  chat: Chat;
  group?: Channel;
  action: ReturnType<typeof useAction>;
}) {
  const channel = group ?? person(chat.uid);
  const picker = useRef<HTMLInputElement>(null);
  const save = (fields: object) => (group ? chat.groups.set(group, fields) : chat.profiles.set(fields));
  async function savePicture() {
    const [file] = picker.current!.files!;
    picker.current!.value = "";
    if (file) await save({ avatar: await chat.files.uploadAvatar(await avatarImage(file), group) });
  }
  return (
    <>
      <div class="portrait">
        <Avatar chat={chat} channel={channel} />
        {chat.server.filesUrl && (
          <button class="link" onClick={() => picker.current!.click()}>
            {t("Change picture")}
          </button>
        )}
        <input ref={picker} type="file" accept="image/*" hidden onChange={() => action.run(savePicture)} />
      </div>
      <form class="inline" onSubmit={action.submit(({ name }) => save({ name: name.trim() }))}>
        <label>
          {t("Name")}
          <input
            name="name"
            defaultValue={chat.profile(channel)?.name}
            maxLength={NAME_MAX}
            autocomplete="off"
            required
          />
        </label>
        <button>{t("Save")}</button>
      </form>
    </>
  );
}

export function Profile({ chat, onClose }: DialogProps) {
  const action = useAction(chat);
  const { blocked } = chat.profiles;
  const copyable = (label: string, value: string) => (
    <label>
      {label}
      <input readOnly value={value} onFocus={({ currentTarget }) => currentTarget.select()} />
    </label>
  );
  return (
    <Dialog title={chat.userName(chat.uid)} {...action} onClose={onClose}>
      {chat.features.includes("profiles") && <ProfileForm chat={chat} action={action} />}
      {copyable(t("User ID"), chat.uid)}
      {copyable(t("Link to a chat with you"), new URL(`?${new URLSearchParams({ to: chat.uid })}`, location.href).href)}
      {blocked.length > 0 && (
        <ul aria-label={t("Blocked users")}>
          {blocked.map((uid) => (
            <UserRow key={uid} chat={chat} uid={uid}>
              <button onClick={() => action.run(() => chat.profiles.setBlocked(uid, false))}>{t("Unblock")}</button>
            </UserRow>
          ))}
        </ul>
      )}
    </Dialog>
  );
}

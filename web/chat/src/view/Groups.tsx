// The dialogs that create and manage a group.

import { useEffect, useState } from "preact/hooks";
import { type Api, GROUP, Role, SYSTEM } from "../../../client/src";
import type { Chat } from "../chat";
import { t } from "../i18n";
import { CONTACTS_SHOWN_MAX, MEMBERS_SHOWN_STEP, NAME_MAX } from "../limits";
import { type Props, UserRow } from "./components";
import { Dialog, type DialogProps, useAction } from "./Dialog";
import { Menu, type MenuItem } from "./Menu";
import { ProfileForm } from "./Profile";

/** Returns the members of a group, and keeps them current while `isNeeded`. */
export function useMembers({ chat, conversation }: Props, isNeeded = true) {
  const [members, setMembers] = useState<Api.GroupMember[]>([]);
  const isAvailable = conversation.type === GROUP && conversation.isAccessible && chat.features.includes("groups");
  useEffect(() => {
    if (!isNeeded || !isAvailable) return;
    let isCurrent = true;
    chat.groups.members(conversation).then(
      (list) => isCurrent && setMembers(list),
      // The notice of the conversation already tells a user who was removed.
      (error) => chat.run(() => error.code !== "channel_not_accessible" && chat.onError(error)),
    );
    return () => void (isCurrent = false);
  }, [isNeeded, isAvailable, conversation.groupRevision]);
  return members;
}

/** The server has no user search, so the page offers the users of the recent direct chats. */
function Contacts({ chat, except = [] }: { chat: Chat; except?: string[] }) {
  const contacts = chat.conversations.filter(
    ({ isGroup, id }) => !isGroup && ![chat.uid, SYSTEM, ...except].includes(id),
  );
  return (
    <div class="contacts">
      {contacts.slice(0, CONTACTS_SHOWN_MAX).map(({ id }) => (
        <label key={id} class="check">
          <input type="checkbox" name="contact" value={id} />
          {chat.userName(id)}
        </label>
      ))}
    </div>
  );
}

const UidsField = () => (
  <label>
    {t("Add members")}
    <input name="uids" placeholder={t("User IDs, separated by commas")} autocomplete="off" autocapitalize="none" />
  </label>
);

function selectedUids(form: HTMLFormElement) {
  const data = new FormData(form);
  const uids = [...data.getAll("contact").map(String), ...String(data.get("uids")).split(/[\s,，]+/)];
  return [...new Set(uids.filter(Boolean))];
}

export function NewGroup({ chat, onClose }: DialogProps) {
  const action = useAction(chat);
  const create = action.submit(async ({ name }, form) => {
    const group = await chat.groups.create(selectedUids(form), { name: name.trim() });
    form.closest("dialog")!.close();
    chat.run(() => chat.open(chat.conversation(group)));
  });
  return (
    <Dialog title={t("New group")} {...action} onClose={onClose}>
      <form class="fields" onSubmit={create}>
        <label>
          {t("Name")}
          <input name="name" maxLength={NAME_MAX} autocomplete="off" autofocus required />
        </label>
        <UidsField />
        <Contacts chat={chat} />
        <button class="primary">{t("Create group")}</button>
      </form>
    </Dialog>
  );
}

type ActionProps = Props & { action: ReturnType<typeof useAction> };

function AdminForms({ chat, conversation, action, uids }: ActionProps & { uids: string[] }) {
  const group = chat.profile(conversation)?.group;
  const option = (label: string, name: "post" | "history", on: string, off: string) => (
    <label class="check">
      <input
        type="checkbox"
        checked={group?.[name] === on}
        onChange={({ currentTarget: { checked } }) =>
          action.run(() => chat.groups.set(conversation, { [name]: checked ? on : off }))
        }
      />
      {label}
    </label>
  );
  const add = action.submit(async (_, form) => {
    if (selectedUids(form).length > 0) await chat.groups.add(conversation, selectedUids(form));
    form.reset();
  });
  return (
    <>
      <ProfileForm chat={chat} group={conversation} action={action} />
      {option(t("Only admins can send messages"), "post", "admins", "all")}
      {option(t("New members see earlier messages"), "history", "all", "joined")}
      <form class="fields" onSubmit={add}>
        <div class="inline">
          <UidsField />
          <button>{t("Add")}</button>
        </div>
        <Contacts chat={chat} except={uids} />
      </form>
    </>
  );
}

function Member({ chat, conversation, action, member: { uid, role } }: ActionProps & { member: Api.GroupMember }) {
  const [name, ownRole] = [chat.userName(uid), chat.roleIn(conversation)];
  const isOwner = ownRole === Role.owner;
  const setRole = (next: number) => action.run(() => chat.groups.setRole(conversation, uid, next));
  const transfer = () => confirm(t("Transfer this group to {0}?", name)) && setRole(Role.owner);
  const remove = () =>
    confirm(t("Remove {0} from this group?", name)) && action.run(() => chat.groups.remove(conversation, [uid]));
  const items: MenuItem[] = [
    [t("Send a message"), () => chat.openByName(uid)],
    isOwner && role === Role.member && [t("Make admin"), () => setRole(Role.admin)],
    isOwner && role === Role.admin && [t("Dismiss as admin"), () => setRole(Role.member)],
    isOwner && [t("Make owner"), transfer],
    (isOwner || (ownRole === Role.admin && role === Role.member)) && [t("Remove"), remove, "danger"],
  ];
  return (
    <UserRow chat={chat} uid={uid}>
      {role !== Role.member && <span class="badge quiet">{role === Role.owner ? t("Owner") : t("Admin")}</span>}
      {uid !== chat.uid && <Menu label={t("Actions for {0}", name)} items={items} />}
    </UserRow>
  );
}

export function GroupDetails(props: Props & DialogProps) {
  const { chat, conversation, onClose } = props;
  const [action, members] = [useAction(chat), useMembers(props)];
  const [shown, setShown] = useState(MEMBERS_SHOWN_STEP);
  const role = chat.roleIn(conversation);
  const exit = (label: string, question: string, method: "leave" | "disband") => {
    const run = () => chat.groups[method](conversation).then(() => (chat.current = undefined));
    return (
      <button class="danger" onClick={() => confirm(question) && action.run(run)}>
        {label}
      </button>
    );
  };
  const rank = (member: Api.GroupMember) => member.role || Role.admin + 1;
  return (
    <Dialog title={chat.title(conversation)} {...action} onClose={onClose}>
      {role !== Role.member && <AdminForms {...props} action={action} uids={members.map(({ uid }) => uid)} />}
      <ul aria-label={t("Members")}>
        {members
          .toSorted((a, b) => rank(a) - rank(b))
          .slice(0, shown)
          .map((member) => (
            <Member key={member.uid} {...props} action={action} member={member} />
          ))}
      </ul>
      {members.length > shown && <button onClick={() => setShown(shown + MEMBERS_SHOWN_STEP)}>{t("Show more")}</button>}
      {role === Role.owner
        ? exit(t("Disband group"), t("Disband this group for all members?"), "disband")
        : chat.profile(conversation)?.group?.owner && exit(t("Leave group"), t("Leave this group?"), "leave")}
    </Dialog>
  );
}

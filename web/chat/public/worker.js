// The service worker. The browser starts it for each Web Push message, even if the page is closed.

addEventListener("install", () => skipWaiting());

addEventListener("push", (event) => {
  const data = event.data.json();
  // A conversation's newer notification replaces the older one.
  const options = { body: data.body, tag: `${data.channel_type}/${data.channel_id}`, renotify: true, data };
  navigator.setAppBadge?.(data.badge).catch(() => {});
  event.waitUntil(registration.showNotification(data.title || "WuKongIM", options));
});

addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(openConversation(event.notification.data));
});

async function openConversation({ uid, channel_id, channel_type }) {
  const to = ({ 1: "", 6: "##" }[channel_type] ?? "#") + channel_id;
  const windows = await clients.matchAll({ type: "window", includeUncontrolled: true });
  const own = windows.find(({ url }) => new URL(url).searchParams.get("uid") === uid);
  if (!own) return clients.openWindow(`./?${new URLSearchParams({ uid, to })}`);
  own.postMessage({ id: channel_id, type: channel_type });
  return own.focus();
}

// Entry point and layout of the console: session, menu, search field, and the language and theme switches.

import "@picocss/pico/css/pico.indigo.min.css";
import "uplot/dist/uPlot.min.css";
import "../../theme.css";
import "./style.css";
import { type FunctionComponent, render } from "preact";
import { useContext, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, signOut, useGet } from "./api";
import { isChinese, locale, switchLanguage, t } from "./i18n";
import { ChannelPage, Channels, Messages } from "./pages/channels";
import { Cluster } from "./pages/cluster";
import { Hooks } from "./pages/hooks";
import { Login } from "./pages/login";
import { MessagePage } from "./pages/message";
import { UserPage, Users } from "./pages/users";
import { Plugins } from "./pages/plugins";
import { Reports } from "./pages/reports";
import { Search } from "./pages/search";
import { Overview } from "./pages/overview";
import { type PageProps, go, href, useRoute } from "./route";
import { Heading, InlineForm, Loaded, Note, Permissions } from "./ui";

/**
 * Each entry links to the first of its `pages`. `icon` is an SVG path in a 24×24 view box.
 * An account without `permission` does not see the entry.
 */
const MENU: { title: string; permission: string; icon: string; pages: Record<string, FunctionComponent<PageProps>> }[] =
  [
    { title: t("Overview"), permission: "cluster:r", icon: "M3 13h4l3-8 4 14 3-6h4", pages: { overview: Overview } },
    {
      title: t("Delivery"),
      permission: "messages:r",
      icon: "M4 10a6 6 0 1 0 12 0 6 6 0 1 0-12 0m11 5 5 5",
      pages: { search: Search, message: MessagePage },
    },
    {
      title: t("Cluster"),
      permission: "cluster:r",
      icon: "M4 4h16v6H4zm0 10h16v6H4zm4-7h1m-1 10h1",
      pages: { cluster: Cluster },
    },
    {
      title: t("Channels"),
      permission: "channels:r",
      icon: "M10 4 8 20m8-16-2 16M5 9h15M4 15h15",
      pages: { channels: Channels, channel: ChannelPage },
    },
    {
      title: t("Users"),
      permission: "users:r",
      icon: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c1-8 15-8 16 0",
      pages: { users: Users, user: UserPage },
    },
    { title: t("Messages"), permission: "messages:r", icon: "M4 5h16v11H9l-5 4z", pages: { messages: Messages } },
    { title: t("Reports"), permission: "messages:r", icon: "M5 21V4h13l-3 4 3 4H5", pages: { reports: Reports } },
    { title: t("Hooks"), permission: "hooks:r", icon: "M4 8h15l-4-4m5 12H5l4 4", pages: { hooks: Hooks } },
    {
      title: t("Plugins"),
      permission: "plugins:r",
      icon: "M9 3v5m6-5v5M6 8h12v3a6 6 0 0 1-12 0zm6 9v4",
      pages: { plugins: Plugins },
    },
  ];

function Preferences() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? system);
  useLayoutEffect(() => void (document.documentElement.dataset.theme = theme), [theme]);
  function switchTheme() {
    const other = theme === "dark" ? "light" : "dark";
    localStorage.setItem("theme", other);
    setTheme(other);
  }
  return (
    <>
      <button class="outline" lang={isChinese ? "en" : "zh"} onClick={switchLanguage}>
        {isChinese ? "English" : "中文"}
      </button>
      <button class="outline" onClick={switchTheme}>
        {theme === "dark" ? t("Light") : t("Dark")}
      </button>
    </>
  );
}

function Layout({ username }: { username: string }) {
  const { page, query } = useRoute();
  const granted = useContext(Permissions);
  const menu = MENU.filter(({ permission }) => granted.includes(permission));
  const entry = MENU.find(({ pages }) => Object.hasOwn(pages, page)) ?? menu[0] ?? MENU[0];
  const Page = Object.hasOwn(entry.pages, page) ? entry.pages[page] : Object.values(entry.pages)[0];
  const main = useRef<HTMLElement>(null);
  // On navigation, move the focus to the top of the new page for keyboard and screen reader users.
  useLayoutEffect(
    () => () => {
      main.current?.focus();
      scrollTo(0, 0);
    },
    [page],
  );
  return (
    <div class="layout">
      <header>
        <button class="skip" onClick={() => main.current!.focus()}>
          {t("Skip to content")}
        </button>
        <a class="brand" href="#/">
          WuKongIM
        </a>
        {granted.includes("messages:r") && (
          <InlineForm
            id="search"
            label={t("UID, channel, message ID or client_msg_no")}
            button={t("Search")}
            value={query.q}
            onSubmit={(q) => go("search", { q })}
          />
        )}
        <div class="tools">
          <Preferences />
          {username && (
            <button class="outline" onClick={signOut}>
              {t("Sign out ({0})", username)}
            </button>
          )}
        </div>
      </header>
      <nav>
        {menu.map((item) => (
          <a href={href(Object.keys(item.pages)[0])} aria-current={item === entry ? "page" : undefined}>
            <svg viewBox="0 0 24 24" aria-hidden="true">
              <path d={item.icon} />
            </svg>
            {item.title}
          </a>
        ))}
      </nav>
      <main ref={main} tabIndex={-1}>
        {menu.includes(entry) ? (
          <Page query={query} />
        ) : (
          <>
            <Heading title={entry.title} />
            <Note>
              {t("This page requires the permission {0}. An operator can grant it in auth.users.", entry.permission)}
            </Note>
          </>
        )}
      </main>
      <footer>
        <a href="licenses.txt">{t("Licenses")}</a>
      </footer>
    </div>
  );
}

function App() {
  const session = useGet<{ username: string; granted: string[] }>("/manager/session");
  if (session.data)
    return (
      <Permissions.Provider value={session.data.granted}>
        <Layout username={session.data.username} />
      </Permissions.Provider>
    );
  if (!session.error) return null;
  const status = session.error instanceof ApiError ? session.error.status : 0;
  return (
    <main class="login">
      <Heading title={t("Console")}>
        <Preferences />
      </Heading>
      {status !== 401 && <Loaded from={session}>{() => null}</Loaded>}
      {/* With status 503, the node is cut off from the cluster and accepts only a new login. */}
      {(status === 401 || status === 503) && <Login onDone={session.reload} />}
    </main>
  );
}

addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  document.querySelector<HTMLInputElement>("#search")?.select();
});
document.documentElement.lang = locale;
render(<App />, document.getElementById("app")!);

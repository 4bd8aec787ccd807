// Entry point and layout of the console: session, menu, search field, and the language and theme switches.

import "@picocss/pico/css/pico.indigo.min.css";
import "uplot/dist/uPlot.min.css";
import "./style.css";
import { type FunctionComponent, render } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, signOut, useGet } from "./api";
import { isChinese, locale, switchLanguage, t } from "./i18n";
import { ChannelPage, Channels, Messages } from "./pages/channels";
import { Cluster } from "./pages/cluster";
import { Hooks } from "./pages/hooks";
import { Login } from "./pages/login";
import { MessagePage } from "./pages/message";
import { UserPage, Users } from "./pages/users";
import { Plugins } from "./pages/plugins";
import { Search } from "./pages/search";
import { Overview } from "./pages/overview";
import { type PageProps, go, href, useRoute } from "./route";
import { Heading, InlineForm, Loaded, Permissions } from "./ui";

/** Each entry links to the first of its `pages`. `icon` is an SVG path in a 24×24 view box. */
const MENU: { title: string; icon: string; pages: Record<string, FunctionComponent<PageProps>> }[] = [
  { title: t("Overview"), icon: "M3 13h4l3-8 4 14 3-6h4", pages: { overview: Overview } },
  {
    title: t("Delivery"),
    icon: "M4 10a6 6 0 1 0 12 0 6 6 0 1 0-12 0m11 5 5 5",
    pages: { search: Search, message: MessagePage },
  },
  { title: t("Cluster"), icon: "M4 4h16v6H4zm0 10h16v6H4zm4-7h1m-1 10h1", pages: { cluster: Cluster } },
  {
    title: t("Channels"),
    icon: "M10 4 8 20m8-16-2 16M5 9h15M4 15h15",
    pages: { channels: Channels, channel: ChannelPage },
  },
  {
    title: t("Users"),
    icon: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c1-8 15-8 16 0",
    pages: { users: Users, user: UserPage },
  },
  { title: t("Messages"), icon: "M4 5h16v11H9l-5 4z", pages: { messages: Messages } },
  { title: t("Hooks"), icon: "M4 8h15l-4-4m5 12H5l4 4", pages: { hooks: Hooks } },
  { title: t("Plugins"), icon: "M9 3v5m6-5v5M6 8h12v3a6 6 0 0 1-12 0zm6 9v4", pages: { plugins: Plugins } },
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
  const entry = MENU.find(({ pages }) => Object.hasOwn(pages, page));
  const Page = entry?.pages[page] ?? Overview;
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
        <InlineForm
          id="search"
          label={t("UID, channel, message ID or client_msg_no")}
          button={t("Search")}
          value={query.q}
          onSubmit={(q) => go("search", { q })}
        />
        <div class="tools">
          <Preferences />
          {username && (
            <button class="outline" onClick={() => signOut().catch((error) => alert(error.message))}>
              {t("Sign out ({0})", username)}
            </button>
          )}
        </div>
      </header>
      <nav>
        {MENU.map((item) => (
          <a href={href(Object.keys(item.pages)[0])} aria-current={item === entry ? "page" : undefined}>
            <svg viewBox="0 0 24 24" aria-hidden="true">
              <path d={item.icon} />
            </svg>
            {item.title}
          </a>
        ))}
      </nav>
      <main ref={main} tabIndex={-1}>
        <Page query={query} />
      </main>
      <footer>
        <a href="licenses.txt">{t("Licenses")}</a>
      </footer>
    </div>
  );
}

function App() {
  const session = useGet<{ username: string; permissions: string }>("/manager/session");
  if (session.data)
    return (
      <Permissions.Provider value={session.data.permissions}>
        <Layout username={session.data.username} />
      </Permissions.Provider>
    );
  if (!session.error) return null;
  return (
    <main class="login">
      <Heading title={t("Console")}>
        <Preferences />
      </Heading>
      {session.error instanceof ApiError && session.error.status === 401 ? (
        <Login onDone={session.reload} />
      ) : (
        <Loaded from={session}>{() => null}</Loaded>
      )}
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

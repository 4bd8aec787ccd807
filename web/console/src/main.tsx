// The frame around all pages: who is signed in, the menu, the search field, language and theme.

import "@picocss/pico/css/pico.indigo.min.css";
import "uplot/dist/uPlot.min.css";
import "./style.css";
import { type FunctionComponent, render } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Refused, signOut, useGet } from "./api";
import { chinese, locale, switchLanguage, t } from "./i18n";
import { ChannelPage, Channels, Messages } from "./pages/channels";
import { Cluster } from "./pages/cluster";
import { Hooks } from "./pages/hooks";
import { Login } from "./pages/login";
import { MessagePage } from "./pages/message";
import { People, Person } from "./pages/people";
import { Plugins } from "./pages/plugins";
import { Search } from "./pages/search";
import { Start } from "./pages/start";
import { type Routed, go, href, useRoute } from "./route";
import { Ask, Heading, Loaded, Permissions } from "./ui";

/** Each entry leads to the first of its pages. The icon is a path in a square of 24. */
const MENU: { title: string; icon: string; pages: Record<string, FunctionComponent<Routed>> }[] = [
  { title: t("Start"), icon: "M3 13h4l3-8 4 14 3-6h4", pages: { start: Start } },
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
    title: t("People"),
    icon: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c1-8 15-8 16 0",
    pages: { people: People, person: Person },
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
      <button class="outline" lang={chinese ? "en" : "zh"} onClick={switchLanguage}>
        {chinese ? "English" : "中文"}
      </button>
      <button class="outline" onClick={switchTheme}>
        {theme === "dark" ? t("Light") : t("Dark")}
      </button>
    </>
  );
}

function Frame({ username }: { username: string }) {
  const { page, query } = useRoute();
  const entry = MENU.find(({ pages }) => Object.hasOwn(pages, page));
  const Page = entry?.pages[page] ?? Start;
  const main = useRef<HTMLElement>(null);
  // Upon leaving a page, so that keyboard and screen reader go on at the top of the next.
  useLayoutEffect(
    () => () => {
      main.current?.focus();
      scrollTo(0, 0);
    },
    [page],
  );
  return (
    <div class="frame">
      <header>
        <button class="skip" onClick={() => main.current!.focus()}>
          {t("Skip to the content")}
        </button>
        <a class="brand" href="#/">
          WuKongIM
        </a>
        <Ask
          id="search"
          label={t("uid, channel, message id or client number")}
          button={t("Search")}
          value={query.q}
          onAsk={(q) => go("search", { q })}
        />
        <div class="tools">
          <Preferences />
          {username && (
            <button class="outline" onClick={() => signOut().catch((error) => alert(error.message))}>
              {t("Sign out {0}", username)}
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
        <a href="licenses.txt">{t("Licences")}</a>
      </footer>
    </div>
  );
}

function App() {
  const session = useGet<{ username: string; permissions: string }>("/manager/session");
  if (session.data)
    return (
      <Permissions.Provider value={session.data.permissions}>
        <Frame username={session.data.username} />
      </Permissions.Provider>
    );
  if (!session.error) return null;
  return (
    <main class="door">
      <Heading title={t("Console")}>
        <Preferences />
      </Heading>
      {session.error instanceof Refused && session.error.status === 401 ? (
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

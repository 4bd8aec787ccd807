// Hash-based routing. The page and its parameters are in the URL fragment, so links and the back button work.

import { useLayoutEffect, useState } from "preact/hooks";
import { type Query, withQuery } from "./api";

export interface PageProps {
  query: Record<string, string | undefined>;
}

export const href = (page: string, query?: Query) => withQuery(`#/${page}`, query);
export const go = (page: string, query?: Query) => location.assign(href(page, query));

export function useRoute(): PageProps & { page: string } {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const onHashChange = () => setHash(location.hash);
    addEventListener("hashchange", onHashChange);
    return () => removeEventListener("hashchange", onHashChange);
  }, []);
  const [page, query] = hash.slice(2).split("?");
  return { page, query: Object.fromEntries(new URLSearchParams(query)) };
}

// Texts are written in English where they are used. The compiler refuses one that zh.ts does not translate.

import { zh } from "./zh";

export type Phrase = keyof typeof zh;

export const isChinese = (localStorage.getItem("language") ?? navigator.language).startsWith("zh");
export const locale = isChinese ? "zh-CN" : "en-GB";

export function switchLanguage() {
  localStorage.setItem("language", isChinese ? "en" : "zh");
  location.reload();
}

/** The phrase in the reader's language, with values in place of {0}, {1} and so on. */
export function t(phrase: Phrase, ...values: (string | number)[]): string {
  return (isChinese ? zh[phrase] : phrase).replace(/\{(\d)\}/g, (_, n) => String(values[n]));
}

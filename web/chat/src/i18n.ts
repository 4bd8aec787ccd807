// Translation. UI strings are written in English where they are used; a string missing from zh.ts is a type error.

import { zh } from "./zh";

export type Phrase = keyof typeof zh;

export let isChinese = false;
let onChange = () => {};

function setLanguage(language: string) {
  isChinese = language.startsWith("zh");
  document.documentElement.lang = isChinese ? "zh-CN" : "en";
  onChange();
}

setLanguage(localStorage.getItem("language") ?? navigator.language);

/** Sets the function that renders the page in a new language. */
export function onLanguageChange(listener: () => void) {
  onChange = listener;
}

export function switchLanguage() {
  setLanguage(isChinese ? "en" : "zh");
  localStorage.setItem("language", document.documentElement.lang);
}

/** Translates a phrase into the current language and replaces {0}, {1} and so on with `values`. */
export function t(phrase: Phrase, ...values: (string | number)[]): string {
  return (isChinese ? zh[phrase] : phrase).replace(/\{(\d)\}/g, (_, n) => String(values[n]));
}

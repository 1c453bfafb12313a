/**
 * Shows times in the browser's zone, or in UTC. It rewrites only marked elements, never users' text.
 * Each part of a `<time>` is replaced from `datetime`, which keeps the server's format and can be
 * repeated. A text without a time of day is an age or a day in UTC, and stays.
 *
 * A field has an offset only if it is ambiguous without one, since a new date may need another.
 *
 * The server may have other rules for the zone, or none. So a form that takes a time gets the
 * browser's offsets around today and around each date in it, which the server reads in `clockOf`.
 */
export const ZONE_SCRIPT = String.raw`
const zoneSwitch = document.querySelector("#zone");
const browserZone = window.FormDataEvent && Intl.DateTimeFormat().resolvedOptions().timeZone;
const localZone = browserZone && browserZone !== "Etc/Unknown" ? browserZone : "UTC";
let zone = localStorage.getItem("drizzle-queue-zone") === "UTC" ? "UTC" : localZone;
const inZone = (text, at) => {
  if (!/\d\d:\d\d/.test(text)) return text;
  const minutes = zone === "UTC" ? 0 : -Math.round(at.getTimezoneOffset());
  const clock = new Date(Number(at) + minutes * 60000);
  const [weekday, day, month, , time] = clock.toUTCString().split(/,? /);
  const offset = (minutes < 0 ? "-" : "+") + new Date(Math.abs(minutes) * 60000).toJSON().slice(11, 16);
  return text
    .replace(/[+-]?\d{4,}-\d\d-\d\d/, clock.toJSON().split("T")[0])
    .replace(/\b(Mon|Tue|Wed|Thu|Fri|Sat|Sun)\b/, weekday)
    .replace(/\b\d\d? (Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)\b/, Number(day) + " " + month)
    .replace(/\d\d:\d\d/, time.slice(0, 5))
    .replace(/UTC|(?<= )[+-]\d\d:\d\d/, zone === "UTC" ? zone : offset);
};
const showZone = (root) => {
  for (const time of root.querySelectorAll("time[datetime]")) {
    const at = new Date(time.dateTime);
    time.textContent = inZone(time.textContent, at);
    if (time.title) time.title = inZone(time.title, at);
  }
  for (const name of root.querySelectorAll("[data-zone]")) name.textContent = name.textContent.replace(/[^()]+/, zoneSwitch.selectedOptions[0].text);
  for (const field of root.querySelectorAll(".finder input"))
    field.defaultValue = field.defaultValue.replace(/(?<=[sS]ince:"|[uU]ntil:")(\d{4}-\d\d-\d\d) ([\d:.]{8,12}) (UTC|[+-]\d\d:\d\d)/g,
      (text, date, time, offset) => (isNaN(new Date(date + "T" + time)) ? text : inZone(text, new Date(date + "T" + time + offset.replace("UTC", "Z")))));
  for (const field of root.querySelectorAll("input[data-time]")) {
    const at = new Date(field.dataset.time);
    const text = inZone(field.dataset.time.replace("T", " ").replace(/(\.000)?Z/, " UTC"), at);
    const [date, time] = text.split(" ");
    field.defaultValue = zone !== "UTC" && new Date(date + "T" + time) - at === 0 ? date + " " + time : text;
  }
};
const listOffsets = (text) => {
  const dates = [...text.matchAll(/(\d{4})-(\d\d?)-(\d\d?)/g)].map(([, year, month, day]) => Date.UTC(year, month - 1, day));
  const offsets = new Map();
  let last;
  for (const dayMs of [new Date().setUTCHours(0, 0, 0, 0), ...dates].sort((a, b) => a - b))
    for (let quarter = -2 * 96; quarter < 2 * 96; quarter++) {
      const clockMs = dayMs + quarter * 900000;
      offsets.set(clockMs, Math.round((clockMs - new Date(new Date(clockMs).toJSON().slice(0, -1))) / 60000));
    }
  return [...offsets].flatMap(([clockMs, minutes], index) => minutes === last ? [] : (last = minutes) + (index ? "@" + clockMs : ""));
};
document.addEventListener("formdata", ({ target, formData }) => {
  const takesTime = target.querySelector("[data-zone]") || /since|until|\d:\d\d/i.test(formData.get("q"));
  if (takesTime && zone !== "UTC") formData.set("offsets", listOffsets([...formData.values()].join(" ")));
}, true);
zoneSwitch.add(new Option(localZone.split("/").pop().replaceAll("_", " "), localZone), 0);
zoneSwitch.value = zone;
zoneSwitch.hidden = localZone === "UTC";
zoneSwitch.onchange = () => {
  localStorage.setItem("drizzle-queue-zone", (zone = zoneSwitch.value));
  showZone(document);
};
showZone(document);
`;

/** A script that returns what makes the current page hard to read, as sentences. */
export const FIND_LAYOUT_FAULTS = String.raw`(() => {
  const faults = new Set();
  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) faults.add("scrolls sideways, to " + scrollWidth);

  /** The part of a line of text that the elements around it do not cut off. */
  const clip = ({ left, right, top, bottom }, element) => {
    for (let each = element; each !== document.body; each = each.parentElement) {
      if (getComputedStyle(each).overflow === "visible") continue;
      const box = each.getBoundingClientRect();
      [left, right] = [Math.max(left, box.left), Math.min(right, box.right)];
      [top, bottom] = [Math.max(top, box.top), Math.min(bottom, box.bottom)];
    }
    return { left, right, top, bottom };
  };
  // These are meant to cover the page, or to be hidden.
  const IGNORED = ".unseen, .skip, #not-live, table + .actions, option, textarea, title";
  const lines = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode;
    const [text, element] = [node.data.trim(), node.parentElement];
    if (text === "" || element.closest(IGNORED) || !element.checkVisibility()) continue;
    const range = new Range();
    range.selectNode(node);
    const all = [...range.getClientRects()].filter(({ width }) => width > 0);
    const name = JSON.stringify(text.slice(0, 30));
    const count = new Set(all.map(({ top }) => top)).size;
    if (count > text.split("\n").length + 1 && text.length / count < 8) faults.add(name + " is squeezed");
    if (count > 1 && /^[\d,+]+$/.test(text)) faults.add(name + " is split");
    if (count > text.split(" ").length && element.closest("header")) faults.add(name + " is split");
    for (const line of all) lines.push({ ...clip(line, element), node, name });
  }
  const overlap = (a, b, start, end) => Math.min(a[end], b[end]) - Math.max(a[start], b[start]);
  for (const [index, a] of lines.entries())
    for (const b of lines.slice(0, index))
      if (a.node !== b.node && overlap(a, b, "top", "bottom") > 5 && overlap(a, b, "left", "right") > 1)
        faults.add(a.name + " overlaps " + b.name);

  // A phone has no room for all links in one line, and only a laptop has room for the rest too.
  const parts = clientWidth < 640 ? [] : document.querySelectorAll(clientWidth < 1200 ? "header nav a" : "header nav a, header > :not(datalist, [hidden])");
  const boxes = [...parts].map((each) => each.getBoundingClientRect());
  if (boxes.some((box) => overlap(box, boxes[0], "top", "bottom") <= 0) || (clientWidth >= 1200 && document.querySelector("header").offsetHeight > 50))
    faults.add("the header wraps");
  return [...faults];
})()`;

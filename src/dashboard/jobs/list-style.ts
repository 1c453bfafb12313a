/** The styles of the search field, and of keys and payload previews in job lists. */
export const LIST_CSS = `
.search { display: flex; flex: 0 0 145px; min-width: 0; }
.search input { flex: 1; min-width: 0; font: inherit; color: var(--ink); background: var(--card); border: 1px solid var(--faint); border-radius: 5px; padding: 4px 8px; }
.key { display: block; }
.preview { display: -webkit-box; -webkit-box-orient: vertical; -webkit-line-clamp: 2; overflow: hidden; color: var(--soft); font-size: 12px; }
@media (max-width: 640px) {
  .search { order: 2; flex: 1 0 100%; padding-bottom: 8px; }
  .search input { font-size: 16px; }
}`;

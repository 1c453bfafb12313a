export const SCHEDULES_CSS = `
.schedules time:not([title]) { white-space: normal; }
@container (max-width: 900px) {
  .schedules tr { display: grid; grid-template-columns: 1fr 164px; padding: 5px 2px; }
  .schedules :is(th, td) { padding: 3px 6px; }
  .schedules tr > :nth-child(even) { text-align: right; }
}`;

export const SCHEDULES_CSS = `
@media (max-width: 640px) {
  .schedules tr { display: grid; grid-template-columns: 1fr auto; padding: 5px 2px; }
  .schedules :is(th, td) { padding: 3px 6px; }
  .schedules tr > :nth-child(2) { text-align: right; }
}`;

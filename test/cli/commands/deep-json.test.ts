import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { runInProcess } from "../in-process.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("job --json prints the same for a payload that is too deep for JSON.stringify", async () => {
  const bottom = '{"a\\"":[1,"two",null,[],{}],"long":true}';
  const deep = `${"[".repeat(10_000)}${bottom}${"]".repeat(10_000)}`;
  const [{ id } = {}] = await fixture.rows(
    "insert into queue_jobs (queue, name, payload, available_at) values ('default', 'work', '0', '2100-01-01') returning id",
  );
  const print = async (payload: string): Promise<string> => {
    await fixture.rows("update queue_jobs set payload = $1", [payload]);
    return (await runInProcess(["job", `${id}`, "--payload", "--json"], fixture.url)).output;
  };

  const shallow = await print('"placeholder"');
  const printed = await print(deep);

  expect(shallow).toContain('\n  "payload": "placeholder"');
  expect(shallow).toContain('"2100-01-01T');
  expect(JSON.parse(printed.replace(deep, '"placeholder"'))).toEqual(JSON.parse(shallow));
});

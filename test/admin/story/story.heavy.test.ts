import { afterAll, afterEach, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { ENDINGS } from "./endings.js";
import { createOperator } from "./operator.js";

const fixture = await openFixture();
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const { expectStory } = createOperator(fixture);

test.for(Object.entries(ENDINGS))("every view tells what ran if %s", ([, ending]) =>
  expectStory(ending),
);

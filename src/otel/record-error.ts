import { type Span, SpanStatusCode, type TimeInput } from "@opentelemetry/api";
import { causesOf, errorTitle } from "../errors.js";
import type { EventError } from "../instrumentation/event-error.js";

/** Adds an error to a span. Its causes are a part of the stack, as other languages do it. */
export function recordError(span: Span, error: EventError, at?: TimeInput): void {
  const { name, message, stack } = error;
  const causes = causesOf(error).map((cause) => `Caused by: ${stackOf(cause)}`);
  const hasStack = stack !== undefined || causes.length > 0;
  span.recordException(
    { name, message, ...(hasStack && { stack: [stackOf(error), ...causes].join("\n") }) },
    at,
  );
}

const stackOf = ({ name, message, stack }: EventError): string =>
  [`${name}: ${message}`, ...(stack ? [stack] : [])].join("\n");

/** Marks a span as failed by an error. Returns the error's type. */
export function recordFailure(span: Span, error: EventError, at?: TimeInput): string {
  recordError(span, error, at);
  span.setStatus({ code: SpanStatusCode.ERROR, message: error.message });
  const type = errorTitle(error);
  span.setAttribute("error.type", type);
  return type;
}

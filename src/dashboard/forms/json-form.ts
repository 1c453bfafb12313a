/** Renders and submits forms whose fields contain JSON. */

import { parseTypedJson, toSanitizedJson } from "../../admin/json-text.js";
import { assertNothingLost, toCurrentInput } from "../../admin/requeue/typed-input.js";
import { CONTEXT_SIZE_LIMIT } from "../../define/job-context.js";
import type { Schema } from "../../define/schema.js";
import {
  describeDefinitionError,
  describeSchemaError,
  isDefinitionError,
} from "../../enqueue/definition-errors.js";
import { isQueueError, QueueError } from "../../errors.js";
import { JsonMeter } from "../../operator/input/json-meter.js";
import { formPage } from "../actions/form-pages.js";
import type { Page, Paths } from "../request.js";
import { type HtmlValue, html, type Markup, textareaContent } from "../ui/html.js";
import { encodeResults } from "../ui/layout.js";
import { capitalize } from "../ui/widgets.js";
import { sampleInput } from "./sample.js";
import { formatShape } from "./shape.js";

/** Values by field name. A blank field is undefined. */
export type FormValues = Partial<Record<"payload" | "context" | "value", unknown>>;
type Field = readonly [name: keyof FormValues, schema: Schema];

/** Why a form was not accepted. */
export interface Rejection {
  readonly status: number;
  readonly message: HtmlValue;
  readonly field?: string | undefined;
}

/** Creating a form runs no query, so that it can be shown again after a database error. */
export interface JsonForm {
  readonly verb: string;
  readonly name: string;
  readonly intro: Markup;
  readonly backUrl: string;
  readonly fields: readonly Field[];
  readonly maxPayloadBytes: number | undefined;
  /** Whether the form replaces a stored value, whose long numbers it may keep. */
  readonly isCorrection?: boolean;
  /** Loads the values to show instead of samples. It may set the `texts` that `controls` reads. */
  readonly prefill?: (texts: URLSearchParams) => Promise<FormValues>;
  /** Renders additional inputs below the fields. */
  readonly controls?: (texts: URLSearchParams) => HtmlValue;
  /** Returns the URL to redirect to on success. */
  readonly submit: (values: FormValues, texts: URLSearchParams) => Promise<string | Rejection>;
}

/** Larger values are not indented, since whitespace could exceed the size limit of the request. */
const MAX_INDENTED_CHARS = 100_000;

/** URL encoding can triple a value's size. The rest allows for indentation and the context. */
export const maxJsonFormBytes = (maxPayloadBytes = 0): number => 6 * maxPayloadBytes + 1_000_000;

export async function showForm(form: JsonForm): Promise<Page> {
  const texts = new URLSearchParams();
  const values = (await form.prefill?.(texts)) ?? {};
  for (const [name, schema] of form.fields) {
    // A made-up context would be accepted, and give the job a tenant that does not exist.
    const sample = name === "context" ? undefined : sampleInput(schema);
    const value = name in values ? toCurrentInput(schema, values[name]) : sample;
    const text = value === undefined ? "" : toSanitizedJson(value);
    texts.set(name, text.length > MAX_INDENTED_CHARS ? toSanitizedJson(value, 0) : text);
  }
  return renderForm(form, texts);
}

/**
 * Returns the URL to redirect to, or the form with its error and the submitted text.
 *
 * @param report Reports and describes an error that the input did not cause.
 */
export async function submitForm(
  form: JsonForm,
  texts: URLSearchParams,
  report: (error: unknown) => string,
  submit: JsonForm["submit"],
): Promise<string | Page> {
  try {
    const values = form.fields.map(([name, schema]) => [
      name,
      parseField(name, schema, texts.get(name), form),
    ]);
    const result = await submit(Object.fromEntries(values), texts);
    return typeof result === "string" ? result : renderForm(form, texts, result);
  } catch (error) {
    if (isDefinitionError(error))
      return renderForm(form, texts, { status: 500, message: describeDefinitionError(error) });
    const status = isQueueError(error) ? STATUS_BY_CODE[error.code] : undefined;
    if (status === undefined)
      return renderForm(form, texts, { status: 503, message: report(error) });
    // Validation errors start with their subject, as in `Context of job "report" is invalid`.
    const message = (error as QueueError).message + describeSchemaError(error as QueueError);
    const field = form.fields.find(([name]) => message.startsWith(capitalize(name)))?.[0];
    return renderForm(form, texts, { status, message, field });
  }
}

const STATUS_BY_CODE: Readonly<Record<string, number>> = {
  INVALID_PAYLOAD: 400,
  INVALID_OPTION: 400,
  IDEMPOTENCY_CONFLICT: 409,
  BACKLOG_FULL: 429,
};

function parseField(name: string, schema: Schema, text: string | null, form: JsonForm): unknown {
  const invalid = (reason: string): QueueError =>
    new QueueError("INVALID_PAYLOAD", `${capitalize(name)} ${reason}.`);
  if (text === null) throw invalid("was not received. Mount the dashboard before body parsers");
  const { maxBytes = Number.POSITIVE_INFINITY, option } =
    name === "context" ? CONTEXT_SIZE_LIMIT : { maxBytes: form.maxPayloadBytes, option: undefined };
  new JsonMeter(capitalize(name), maxBytes, option).add(text);
  try {
    const value =
      text.trim() === "" ? undefined : parseTypedJson(capitalize(name), text, form.isCorrection);
    assertNothingLost(capitalize(name), schema, value);
    return value;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    throw invalid(`is not valid JSON: ${error.message}`);
  }
}

/** The URL of a job's page, with a notice of what the form did. */
export const resultUrl = (paths: Paths, id: number, code: string): string =>
  `${paths.to({ page: "job", id })}?told=${encodeResults([code])}`;

function renderForm(form: JsonForm, texts: URLSearchParams, rejection?: Rejection): Page {
  const body = html`<form method="post" class="json-form">${form.intro}
${rejection && html`<p class="notice rejected" id="rejection" role="alert">${rejection.message}</p>`}
${form.fields.map((field) => renderField(field, texts.get(field[0]) ?? "", rejection?.field === field[0]))}${form.controls?.(texts)}
<p class="actions"><button>${form.verb}</button> <a href="${form.backUrl}">Back</a></p></form>`;
  return formPage(rejection?.status ?? 200, `${form.verb} ${form.name}`, body);
}

function renderField([name, schema]: Field, text: string, isInvalid: boolean): Markup {
  const rows = Math.max(4, text.split("\n", 24).length + 1);
  return html`<label for="${name}">${capitalize(name)} <small>JSON</small></label>
<code class="none" id="${name}-shape">${formatShape(schema)}</code>
<textarea id="${name}" name="${name}" rows="${rows}" spellcheck="false" autocapitalize="off" \
aria-describedby="${isInvalid && "rejection "}${name}-shape"${isInvalid && html` aria-invalid="true" autofocus`}>${textareaContent(text)}</textarea>`;
}

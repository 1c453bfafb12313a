/** The payment recipe's tables, and the SQL that the manual runs after a restore. */
import { readPage } from "../../docs/pages.js";

export const CREATE_ORDERS = `create table orders (tenant text, id text, payment_number int, primary key (tenant, id));
    create table abandoned_charges (id text primary key)`;
export const [SKIP_IDS = "missing block"] =
  /-- skip ids[^`]*/.exec(readPage("docs/reference/restores.md").text) ?? [];

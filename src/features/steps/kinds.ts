export * from "../../row/steps.js";

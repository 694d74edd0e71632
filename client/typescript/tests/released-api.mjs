// Writes a program that uses each export, member, parameter and option of a release, and compiles it with
// the present declarations. `.ci/client-apis` passes a directory that has both, in released/ and present/.
// It prints a line `ITEM: what` for each break.
//
// To assign the new types to the old ones would not do: that accepts a removed option and a narrower
// parameter, and refuses each class with private fields.

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import ts from "typescript";

// Programs receive values of these types. They create those of all other interfaces and aliases.
const RESULTS = new Set([
  "Data",
  "JobGroupInfo",
  "JobInfo",
  "Member",
  "OutgoingMessage",
  "Reply",
  "Schedule",
  "TaskJob",
  "Versioned",
  "VersionedHash",
]);

const directory = process.argv[2];
const compile = (file) =>
  ts.createProgram([file], {
    strict: true,
    skipLibCheck: true,
    target: ts.ScriptTarget.ES2022,
    module: ts.ModuleKind.Node16,
    types: [],
  });
const index = join(directory, "released/index.d.ts");
const released = compile(index);
const checker = released.getTypeChecker();

/** A type may name a constant that only its own file exports. */
function text(node) {
  const file = node.getSourceFile().fileName.replace(/\.d\.ts$/, ".js");
  return node.getText().replace(/typeof (?=[A-Z_]+\b)/g, `typeof import("${file}").`);
}
const nameOf = (node) => text(node.name);
const generics = (node, show) => (node.typeParameters ? `<${node.typeParameters.map(show)}>` : "");
/** Brackets also reach private members, so they are only for names that need them. */
const field = (name) => (/^\w+$/.test(name) ? `.${name}` : `["${name}"]`);
const fieldsOf = (node) => checker.getTypeAtLocation(node).getNonNullableType().getProperties();

/** Options become a literal, because only there is an unknown one an error. */
function argument(parameter) {
  if (nameOf(parameter) !== "options") return (parameter.dotDotDotToken ? "..." : "") + nameOf(parameter);
  return `{ ${fieldsOf(parameter).map(({ name }) => `${name}: options!.${name}`)} }`;
}

/** Returns a call with all arguments, and one with those that are required. */
function calls(callee, node, result) {
  return [node.parameters, node.parameters.filter((parameter) => !parameter.questionToken)].map(
    (used) =>
      `${generics(node, text)}(${used.map(text)}): ${result} => ` +
      `${callee}${generics(node, nameOf)}(${used.map(argument)})`,
  );
}

function* usesOfClass(name, node, isValue) {
  const instance = name + generics(node, nameOf);
  for (const base of node.heritageClauses?.flatMap((clause) => clause.types) ?? []) {
    yield `${generics(node, text)}(it: ${instance}): ${text(base)} => it`;
  }
  const constructors = checker.getTypeOfSymbol(checker.getSymbolAtLocation(node.name));
  for (const { declaration } of isValue ? constructors.getConstructSignatures() : []) {
    yield* calls(`new ${name}`, declaration ?? { parameters: [] }, name);
  }
  for (const member of node.members.filter((member) => member.type)) {
    const owner = ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Static ? name : "it";
    const access =
      owner + (ts.isComputedPropertyName(member.name) ? nameOf(member) : field(member.name.text));
    const type = text(member.type).replace(/^this$/, instance) + (member.questionToken ? " | undefined" : "");
    const uses = ts.isMethodDeclaration(member) ? calls(access, member, type) : [`(): ${type} => ${access}`];
    yield* uses.map(
      (use) => `/*@${name}.${nameOf(member)}*/ ${generics(node, text)}(it: ${instance}) => ${use}`,
    );
  }
}

function* usesOfType(name, node) {
  // An interface may have several declarations, which merge only if all or none say `export`.
  yield text(node).replace(new RegExp(`^(?:export )?(\\w+) ${name}`), `$1 Released${name}`);
  const bare = node.typeParameters?.some((parameter) => !parameter.default) ? [] : [name];
  // `true` fits the first parameter of each type: `Binary`, or the type of a body.
  for (const type of node.typeParameters ? [...bare, `${name}<true>`] : bare) {
    yield RESULTS.has(name) ? `(it: ${type}): Released${type} => it` : `(it: Released${type}): ${type} => it`;
  }
  if (ts.isInterfaceDeclaration(node))
    yield* fieldsOf(node).map((one) => `/*@${name}.${one.name}*/ (it: ${name}) => it${field(one.name)}`);
}

function* uses() {
  const module = checker.getSymbolAtLocation(released.getSourceFile(index));
  for (const symbol of checker.getExportsOfModule(module)) {
    const { name } = symbol;
    const isValue = !symbol.declarations.some(ts.isTypeOnlyImportOrExportDeclaration);
    yield `/*@${name}*/ import { ${name} } from "./present/index.js"`;
    if (isValue) yield `void ${name}`;
    for (const node of checker.getAliasedSymbol(symbol).declarations) {
      if (ts.isClassDeclaration(node)) yield* usesOfClass(name, node, isValue);
      else if (ts.isFunctionDeclaration(node)) yield* calls(name, node, text(node.type));
      else if (!ts.isVariableDeclaration(node)) yield* usesOfType(name, node);
    }
  }
}

const program = join(directory, "program.ts");
writeFileSync(program, [...uses()].join(";\n"));
for (const { file, start, messageText } of ts.getPreEmitDiagnostics(compile(program))) {
  // The last mark before the fault names the item.
  const item = [...(file?.text.slice(0, start) ?? "").matchAll(/\/\*@(.*?)\*\//g)].at(-1)?.[1];
  console.log(`${item}: ${ts.flattenDiagnosticMessageText(messageText, " ")}`);
}

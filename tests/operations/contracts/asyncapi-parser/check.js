// Print the parser's errors for a document, and those of each payload against its message's schema.
const fs = require("fs");
const { Parser } = require("@asyncapi/parser");
const Ajv = require("ajv");
const addFormats = require("ajv-formats");

async function main() {
  const { text, payloads } = JSON.parse(fs.readFileSync(0, "utf8"));
  const { document, diagnostics } = await new Parser().parse(text);
  const errors = diagnostics
    .filter((diagnostic) => diagnostic.severity === 0)
    .map((diagnostic) => `${diagnostic.path.join("/")}: ${diagnostic.message}`);

  const { components } = JSON.parse(text);
  const ajv = addFormats(new Ajv({ strict: false, logger: false, multipleOfPrecision: 6 }));
  let validated = 0;
  for (const [key, message] of Object.entries(components.messages)) {
    if (!message.payload) continue;
    const validate = ajv.compile({ allOf: [message.payload], components });
    const examples = (message.examples ?? []).map((example) => JSON.stringify(example.payload));
    for (const payload of [...examples, ...(payloads[key] ?? [])]) {
      validated += 1;
      if (!validate(JSON.parse(payload))) errors.push(`${key}: ${ajv.errorsText(validate.errors)}: ${payload}`);
    }
  }
  console.log(JSON.stringify({ parsed: document !== undefined, errors, validated }));
}

main();

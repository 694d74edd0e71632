/**
 * Traces that span a caller and its job. It needs the package `@opentelemetry/api`.
 * @packageDocumentation
 */

import { context, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import type { Attributes, Span, Tracer, TracerProvider } from "@opentelemetry/api";
import { checkPlainOptions } from "./arguments.js";
import type { Client } from "./client.js";
import { describe } from "./jobs/format.js";
import { Postpone, Suspended } from "./worker/errors.js";
import { VERSION } from "./version.js";

// All headers of a message may have 8 KiB. Large baggage must not displace the trace.
const HEADER_LENGTH_MAX = 4096;

const instrumented = new WeakSet<Client>();

/**
 * Gives each message of a client the span `send TOPIC`, each job the child `process TOPIC`, and each
 * step `step NAME`. Returns the client; a second call does nothing.
 */
export function instrument(
  client: Client,
  options: { tracerProvider?: TracerProvider | undefined } = {},
): Client {
  checkPlainOptions(options);
  if (instrumented.has(client)) return client;
  instrumented.add(client);
  // With two copies of the API, a tracer from before the registration would record nothing.
  const tracer = (): Tracer => (options.tracerProvider ?? trace).getTracer("quorate", VERSION);
  client.addHook({
    publish(message, next) {
      const settings = { kind: SpanKind.PRODUCER, attributes: attributesOf("send", message.topic) };
      return tracer().startActiveSpan(`send ${message.topic}`, settings, (span) => {
        propagation.inject(trace.setSpan(context.active(), span), message, {
          set(_, name, value) {
            if (value.length <= HEADER_LENGTH_MAX) (message.optionalHeaders ??= {})[name] = value;
          },
        });
        return record(span, next());
      });
    },
    handle(job, next) {
      const attributes = {
        ...attributesOf("process", job.topic),
        "messaging.message.id": String(job.firstId),
        "messaging.consumer.group.name": job.group ?? "default",
      };
      const parent = propagation.extract(ROOT_CONTEXT, job.headers);
      return tracer().startActiveSpan(
        `process ${job.topic}`,
        { kind: SpanKind.CONSUMER, attributes },
        parent,
        (span) => {
          // The span includes the commit, which can still fail.
          job.onOutcome((error) => end(span, error));
          return next();
        },
      );
    },
    step: (_, name, next) => tracer().startActiveSpan(`step ${name}`, (span) => record(span, next())),
  });
  return client;
}

function attributesOf(operation: string, topic: string): Attributes {
  return {
    "messaging.system": "quorate",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": topic,
  };
}

async function record(span: Span, work: Promise<void>): Promise<void> {
  try {
    await work;
  } catch (error) {
    end(span, error);
    throw error;
  }
  end(span, undefined);
}

function end(span: Span, error: unknown): void {
  if (error !== undefined && !(error instanceof Postpone || error instanceof Suspended)) {
    const message = describe(error).split("\n", 1)[0]!;
    span.recordException(error instanceof Error ? error : message);
    span.setAttribute("error.type", error instanceof Error ? error.name : "_OTHER");
    span.setStatus({ code: SpanStatusCode.ERROR, message });
  }
  span.end();
}

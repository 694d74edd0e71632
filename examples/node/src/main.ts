// Runs the web server and the app in one process, and prints their spans.

import { ConsoleSpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { app, q, web } from "./app.js";

new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(new ConsoleSpanExporter())] }).register();
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => void web.close());
console.log(await web.listen({ host: "127.0.0.1", port: Number(process.env.PORT ?? 8000) }));
await app.run(q, { concurrency: 8 });

// Each recipe adds its handlers to this app. A worker imports the recipes, and calls `app.run(q)`.

import { App, Client } from "quorate";

export const app = new App();
export const q = new Client();

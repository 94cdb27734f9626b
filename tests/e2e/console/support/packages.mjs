// Loads npm packages from NODE_PATH, which `import` ignores.

import { createRequire } from "node:module";

export const require = createRequire(import.meta.url);

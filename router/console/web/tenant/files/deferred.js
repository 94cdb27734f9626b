// The parts of the file browser that its first rows do not need. They are loaded after those rows are painted.

import "../uploads/tray.js";

export { formDialog } from "../../ui/dialog.js";
export { queue } from "../uploads/queue.js";
export { unfinishedUploads } from "../uploads/unfinished.js";
export { confirmDeletion } from "./delete-dialogs.js";
export { downloadObject, downloadZip } from "./download.js";
export { restricted } from "./location.js";
export { scan } from "./search.js";
export { transferDialog } from "./transfer-dialog.js";

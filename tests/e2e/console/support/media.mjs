// Generates small media files in the browser, and recognises them on the screen by their colour.

const COLOUR = [20, 140, 170];
const CSS_COLOUR = `rgb(${COLOUR})`;

/** `scratch` is a blank page. */
export async function mediaFiles(scratch) {
  await scratch.setContent(`<body style="background: ${CSS_COLOUR}; color: white"><h1>Quarterly report</h1>`);
  const shape = `<circle cx="50" cy="50" r="50" fill="${CSS_COLOUR}"/>`;
  return {
    "picture.png": await scratch.screenshot({ clip: { x: 0, y: 0, width: 480, height: 320 } }),
    "drawing.svg": `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 100 100">${shape}</svg>`,
    "report.pdf": await scratch.pdf({ printBackground: true }),
    "clip.webm": Buffer.from(await scratch.evaluate(recordVideo, CSS_COLOUR)),
    "silence.wav": oneSecondOfSilence(),
  };
}

async function recordVideo(fillStyle) {
  const canvas = Object.assign(document.createElement("canvas"), { width: 320, height: 240 });
  const drawing = Object.assign(canvas.getContext("2d"), { fillStyle });
  const recorder = new MediaRecorder(canvas.captureStream(), { mimeType: "video/webm;codecs=vp8" });
  const chunks = [];
  recorder.ondataavailable = ({ data }) => chunks.push(data);
  recorder.start(50);
  while (new Blob(chunks).size < 1000) {
    drawing.fillRect(0, 0, canvas.width, canvas.height);
    await new Promise(requestAnimationFrame);
  }
  await new Promise((onstop) => Object.assign(recorder, { onstop }).stop());
  return [...new Uint8Array(await new Blob(chunks).arrayBuffer())];
}

/** Mono PCM with eight bits per sample. */
function oneSecondOfSilence() {
  const rate = 8000;
  const fields = ["RIFF", 36 + rate, "WAVE", "fmt ", 16, 0x1_0001, rate, rate, 0x8_0001, "data", rate];
  const file = Buffer.alloc(44 + rate, 128);
  fields.forEach((field, i) =>
    typeof field === "string" ? file.write(field, 4 * i) : file.writeUInt32LE(field, 4 * i),
  );
  return file;
}

/** Whether an element displays one of the generated files. The sample is above a video's controls. */
export async function showsMedia(locator, scratch) {
  const screenshot = (await locator.screenshot()).toString("base64");
  const pixel = await scratch.evaluate(async (png) => {
    const image = await createImageBitmap(await (await fetch(`data:image/png;base64,${png}`)).blob());
    const drawing = new OffscreenCanvas(1, 1).getContext("2d");
    drawing.drawImage(image, -image.width * 0.6, -image.height * 0.3);
    return [...drawing.getImageData(0, 0, 1, 1).data];
  }, screenshot);
  return COLOUR.every((channel, i) => Math.abs(channel - pixel[i]) < 30);
}

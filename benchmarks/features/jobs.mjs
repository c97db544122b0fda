// The side of Node.js in javascript.py.
import { createInterface } from "node:readline";

/**
 * Prints the names of the features. Then it reads a job from each line, and prints its seconds and its
 * answers. `prepare` runs before each job, and is not timed.
 */
export async function serve(features, prepare = () => {}) {
  console.log(JSON.stringify(Object.keys(features)));
  for await (const line of createInterface({ input: process.stdin })) {
    const [feature, calls] = JSON.parse(line);
    await prepare();
    const answers = [];
    const began = performance.now();
    for (const call of calls) answers.push(await features[feature](...call));
    console.log(JSON.stringify([(performance.now() - began) / 1000, answers]));
  }
}

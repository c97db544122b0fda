/** Measuring and waiting, on the clock of `performance.now()`. */

export function since(time: number): number {
  return performance.now() - time;
}

/** Waits for a promise, but not longer than this. */
export async function atMost(
  timeoutMs: number,
  promise: Promise<unknown> | undefined,
): Promise<void> {
  if (timeoutMs <= 0) return;
  let timer: ReturnType<typeof setTimeout> | undefined;
  await Promise.race([promise, new Promise((done) => (timer = setTimeout(done, timeoutMs)))]);
  clearTimeout(timer);
}

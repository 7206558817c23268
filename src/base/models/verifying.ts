/** The line with which a worker reports that it is verifying a model. Commands wait as long as the line changes. */

const marker = ": verifying its files: ";

export function verifyingProblem(path: string, progress: string): string {
  return `${path}${marker}${progress}`;
}

export function isVerifyingProblem(text: string): boolean {
  return text.includes(marker);
}

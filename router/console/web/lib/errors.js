// The error type of all API calls.

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if no response arrived.
   * @param {string} code
   * @param {string} message
   * @param {string} [explanation] The reason for an access denial.
   */
  constructor(status, code, message, explanation) {
    super(message);
    this.status = status;
    this.code = code;
    this.explanation = explanation;
  }
}

/**
 * @param {unknown} error
 * @param {string[]} codes
 */
export function hasCode(error, ...codes) {
  return error instanceof ApiError && codes.includes(error.code);
}

/** @param {unknown} error */
export function isAbort(error) {
  return error instanceof DOMException && error.name === "AbortError";
}

/** @param {unknown} error */
export function isDenied(error) {
  return hasCode(error, "AccessDenied", "AccessDeniedException", "AuthorizationError", "forbidden");
}

// S3 has no separate codes for the next two errors. No other module may branch on the wording of an error.

/** @param {unknown} error */
export function lacksObjectLock(error) {
  return error instanceof ApiError && error.code === "InvalidRequest" && error.message.includes("missing Object Lock");
}

/** @param {unknown} error */
export function needsCustomerKey(error) {
  return error instanceof ApiError && error.message.includes("using a form of Server Side Encryption");
}

/**
 * Resolves to `undefined` if the request fails with one of the codes, which must mean that the resource is absent.
 * @template T
 * @param {Promise<T>} request
 * @param {string[]} codes
 */
export async function unlessAbsent(request, ...codes) {
  try {
    return await request;
  } catch (error) {
    if (hasCode(error, ...codes)) return undefined;
    throw error;
  }
}

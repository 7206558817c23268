/**
 * Security headers for ports that browsers open. Model files are untrusted: an HTML file among them must not act with
 * this server's origin and the user's permissions. The sandbox gives it an opaque origin (see foreign-pages.ts) and
 * disables scripts. A handler that generates its own page sets its own policy.
 */

export const browserHeaders = {
  "x-content-type-options": "nosniff",
  "content-security-policy":
    "sandbox allow-downloads; default-src 'none'; style-src 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'none'",
  "x-frame-options": "DENY",
  // With `no-referrer` browsers would also hide the origin of our own forms.
  "referrer-policy": "same-origin",
} as const;

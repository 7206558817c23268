/** TLS option and identity types. Avoids Node's types, so that SDK users can compile without them. */

/** `accept` also allows plain text in both directions, for use while a cluster migrates to TLS. */
export type TlsMode = "accept" | "require";

/** `ca`, `certificate` and `key` are file paths or PEM text. Files are reloaded when they change. */
export type TlsOptions = {
  /** The trusted CAs: one or more certificates. */
  readonly ca: string;
  /** This process's certificate, followed by its chain, if any. A client with a token needs none. */
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  /** A name in the certificates of all cluster nodes. A server that has it is accepted at any address. */
  readonly serverName?: string | undefined;
  /** Default: `require`. */
  readonly mode?: TlsMode;
  /**
   * See `MutualTls.trusting`.
   * @internal
   */
  readonly isTrustOnly?: boolean | undefined;
};

/** The peer's identity, from a certificate issued by a trusted CA. */
export type PeerCertificate = {
  /** Its common name. */
  readonly name: string;
  /** Whether it is valid for servers, and so belongs to a master or worker rather than a client. */
  readonly isNode: boolean;
  /** Absent if it may act as a master. */
  readonly limitedTo?: "worker" | "client";
  /** The certificate followed by its issuers, each DER in base64. */
  readonly chain?: readonly string[];
};

/** For `tls.connect`. */
export type SecureDial = {
  readonly secureContext: { readonly context: unknown };
  readonly servername?: string;
  readonly checkServerIdentity: (name: string, seen: object) => Error | undefined;
};

/** Those of a master or worker. */
export type NodeTlsOptions = TlsOptions & { readonly certificate: string; readonly key: string };

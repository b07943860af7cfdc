/** A CloudEvent for a Producer. docs/reference/events.md has the limits. */
export interface Event {
  type: string;
  /**
   * Encoded as JSON, except that a Uint8Array is sent as binary data. A value that JSON would lose fails the event: NaN, an
   * Error, a Map, a function and the like. A property that is undefined is left out.
   */
  data?: unknown;
  /** Identifies the event, together with the producer's source. The default is a random one. */
  id?: string;
  /** The order key, which is sent as the partitionkey attribute. */
  key?: string;
  /** The default is application/json, or application/octet-stream for a Uint8Array. */
  contentType?: string;
  subject?: string;
  /** The URI of the data's schema, which is sent as the dataschema attribute. */
  schema?: string;
  /** There is no default. If you resend an event with a different time, the first one is kept. */
  time?: Date;
  /** Further attributes, such as traceparent and tracestate. */
  extensions?: Record<string, string>;
}

/** Describes a committed event. */
export interface Receipt {
  id: string;
  position: string;
  /** The channel had the event already, perhaps from an earlier attempt of this producer. */
  duplicate: boolean;
  /** The event is invalid for the channel, which keeps it as poison and does not deliver it. */
  poisoned: boolean;
}

/** The response to a rejected request. */
export interface Problem {
  status: number;
  /** A stable name such as "bad-event". It is empty if the response is not from a node. */
  kind: string;
  detail: string;
}

/** The base class of the errors from sending an event. */
export class SendError extends Error {
  constructor(message: string, id: string, problem?: Problem);
  readonly id: string;
  /** Set if an HTTP response caused the error. */
  readonly problem: Problem | undefined;
}

/** This call definitely did not store the event, and the producer won't retry it. */
export class NotCommitted extends SendError {}

/** The event may or may not be committed. Send it again with the same id. */
export class UnknownOutcome extends SendError {}

export interface ProducerOptions {
  /** The nodes or their load balancer, each as host:port or a URL. A string is split at commas. */
  addresses: string | readonly string[];
  channel: string;
  /** The CloudEvents source of every event, such as "/shop". */
  source: string;
  token?: string | undefined;
  /** Certificates and key, as PEM. If this is set, an address without a scheme means https. */
  tls?: { ca?: string; cert?: string; key?: string } | undefined;
  /** The maximum number of buffered events. The default is 10,000. */
  maxEvents?: number;
  /** The maximum total size of buffered events. The default is 16 MiB. */
  maxBytes?: number;
  /** Limits one request. The default of 15 s exceeds a node's deadline, so that its response arrives first. */
  requestTimeoutMs?: number;
  /**
   * How long an event is retried after a request with an unknown outcome. Keep it below the channel's dedup.window,
   * or a retry may be stored again. The default is 5 minutes.
   */
  retryForMs?: number;
  /** Called with the reason before each retry. If it throws, the error is emitted as a process warning. */
  onRetry?: (reason: string) => void;
}

export interface WaitOptions {
  /** Aborts the call, as in AbortSignal.timeout(5000). Without it, the call waits while the cluster is down or overloaded. */
  signal?: AbortSignal | undefined;
}

/** Names the event to cancel, by either id or idempotencyKey. */
export interface CancelTarget {
  id?: string;
  /** The Idempotency-Key header that the event was sent with, if it was alone in its request. */
  idempotencyKey?: string;
  /** The default is the producer's. */
  source?: string;
}

/** docs/guides/later.md explains these. */
export type CancelStatus = "cancelled" | "too_late" | "not_pending";

/** Sends the events of one source to one channel, in the order of the calls. docs/guides/sending.md has the rules. */
export class Producer {
  constructor(options: ProducerOptions);
  /** Resolves when the event is committed, or rejects with NotCommitted or UnknownOutcome. */
  send(event: Event, options?: WaitOptions): Promise<Receipt>;
  /**
   * Resolves as soon as the producer has capacity for the event, and never rejects. receipt has the outcome of send, and the
   * signal applies until then. Await each call before the next, because waiting calls don't count towards the buffer's limits.
   * A loop of calls lets the event loop run every few milliseconds.
   */
  enqueue(event: Event, options?: WaitOptions): Promise<{ receipt: Promise<Receipt> }>;
  /**
   * Cancels a delayed event, and resolves to the status at each emitter that has a delay. If the producer still holds an event
   * with that id, the call first waits for its outcome. It then retries until a node answers or the signal aborts, and close
   * does not end it. "not_pending" can therefore also mean that an earlier request has cancelled the event, but its response
   * was lost. Rejects with NotCommitted or UnknownOutcome, and is safe to repeat after both.
   */
  cancel(target: CancelTarget, options?: WaitOptions): Promise<Record<string, CancelStatus>>;
  /**
   * Rejects new events, and resolves when all others have their outcome. If the signal aborts first, the remaining events
   * fail, and close rejects with an error that counts them. It also rejects if events have failed and nobody has awaited their receipts.
   */
  close(options?: WaitOptions): Promise<void>;
}

/** One event of a verified webhook. */
export interface Delivery {
  id: string;
  source: string;
  /** Signed only if attributesSigned is true. */
  type: string;
  /**
   * A hash of source and id, so it is the same at every emitter and in every channel. To recognise duplicates, store it
   * together with a fixed name of your handler.
   */
  mark: string;
  /** All attributes by their CloudEvents names. */
  attributes: Record<string, string>;
  /** False in binary mode, where the signature covers only id, source, mark and the bytes of data. */
  attributesSigned: boolean;
  /**
   * The parsed value if it is JSON, undefined if there is no data, and otherwise a Buffer. As with JSON.parse, integers
   * above 2^53 lose digits. So do integer attributes, except in binary mode.
   */
  data: unknown;
}

export interface VerifierOptions {
  /** How far a request's timestamp may be from this clock. The default is 5 minutes. */
  toleranceMs?: number;
  /** Bounds the body. The default is 16 MiB. Give your web server this limit too, so that it reads no more. */
  maxBytes?: number;
  /** Rejects binary mode, so that all attributes are signed. Set webhook.mode to structured on the emitter. */
  structuredOnly?: boolean;
}

/** The headers of node:http, or those of fetch. The case of the names does not matter. */
export type RequestHeaders = Record<string, string | string[] | undefined> | Iterable<[string, string]>;

/** A request is not from Penstock, or is too old or too large. Respond with 401. */
export class Unverified extends Error {}

/** Checks the signatures of Penstock's webhooks. An event can arrive more than once: see docs/guides/receiving.md. */
export class Verifier {
  /** Each secret is whsec_ and at least 16 bytes in base64. A request passes if any of them has signed it. */
  constructor(secrets: string | readonly string[], options?: VerifierOptions);
  /** Returns the events of a request, or throws Unverified. body must be the bytes as received, or absent if there were none. */
  verify(headers: RequestHeaders, body: Uint8Array | ArrayBuffer | null | undefined): Delivery[];
}

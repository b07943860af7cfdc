package api

import "penstock/client/apitype"

// The routes that accept and read events.

func (a ingestAPI) routes() []route {
	return []route{
		{
			pattern: "POST /v1/channels/{channel}/events",
			need:    needProducer,
			query:   q("source", "partition", "offset", "detail", "timeout"),
			headers: []string{"Idempotency-Key", "Penstock-Key", apitype.PreviousOffsetHeader, "Penstock-Source", "Penstock-Type", apitype.HeaderPrefer, "traceparent", "tracestate"},
			body:    eventsBody,
			change:  true,
			takes:   fromProducers,
			handle: handler{
				serve:    a.ingest,
				request:  eventsMedia,
				response: jsonOf[apitype.SendResult](),
			},
		},
		{
			pattern: "POST /v1/channels/{channel}/events.json",
			need:    needProducer,
			query:   q("source", "partition", "offset", "detail", "timeout"),
			headers: []string{apitype.PreviousOffsetHeader, apitype.HeaderPrefer, "traceparent", "tracestate"},
			body:    eventsBody,
			change:  true,
			takes:   fromProducers,
			handle: handler{
				serve:    asBatch(a.ingest),
				request:  anyMedia,
				response: jsonOf[apitype.SendResult](),
			},
		},
	}
}

func (a inboundAPI) routes() []route {
	return []route{
		{
			pattern: "POST /v1/channels/{channel}/inbound",
			need:    needNothing, // the handler demands a signature
			body:    eventsBody,
			change:  true,
			takes:   fromWebhooks,
			handle: handler{
				serve:    a.receive,
				request:  anyMedia,
				response: anyMedia,
			},
		},
		{pattern: "GET /v1/channels/{channel}/inbound", need: needNothing, handle: handler{serve: a.probe, response: media("text/plain")}},
	}
}

func (a cancelAPI) routes() []route {
	return []route{
		{
			pattern: "POST /v1/channels/{channel}/cancel",
			need:    needProducer,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "event.cancel", // Only a caller without the role leaves a record.
			handle:  typedBody(a.cancel),
		},
	}
}

func (a tailAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/channels/{channel}/events",
			need:    needConsumer,
			query:   q("from", "since", "limit", "wait", "accepted"),
			handle:  handler{serve: a.tail(pageOfLines), response: linesMedia},
		},
		{
			pattern: "GET /v1/channels/{channel}/events.json",
			need:    needConsumer,
			query:   q("from", "since", "limit", "wait", "accepted"),
			handle:  handler{serve: a.tail(pageAsArray), response: anyMedia},
		},
	}
}

func (a eventAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/channels/{channel}/events/{position}",
			need:    needViewer,
			query:   q("scan", "stale"),
			handle:  a.paged(typed(a.eventAt)),
		},
		{
			pattern: "GET /v1/channels/{channel}/search",
			need:    needConsumer,
			handle:  a.paged(typed(a.search)),
			query:   q("word", "field", "delivery", "emitter", "type", "key", "id", "filter", "since", "until", "limit", "before", "after", "stale"),
		},
		{
			pattern: "POST /v1/channels/{channel}/preview",
			need:    needConsumer,
			query:   q("stale"),
			body:    maxSpecBytes,
			change:  true,
			action:  "transform.preview",
			handle:  a.paged(typedBody(a.preview)),
		},
		{pattern: "GET /v1/events/{id...}", need: needViewer, query: q("source", "channel", "until", "stale"), handle: a.paged(listed(a.explain))},
		{
			pattern: "POST /v1/lookup",
			need:    needViewer,
			query:   q(),
			body:    maxLookupBytes,
			change:  true,
			handle:  a.paged(typedBody(a.lookUp)),
		},
	}
}

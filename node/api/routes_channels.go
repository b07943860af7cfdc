package api

import "penstock/client/apitype"

// The routes that show and change channels and their sources.

func (a channelAPI) routes() []route {
	return []route{
		{pattern: "GET /v1/channels", need: needViewer, query: q("stale"), handle: a.paged(listed(a.listChannels))},
		{pattern: "GET /v1/channels/{channel}", need: needViewer, query: q("stale"), handle: a.paged(typed(a.getChannel, tagChannel))},
		{
			pattern: "PUT /v1/channels/{channel}",
			need:    needAdmin,
			query:   q("discard", "dry_run", "reason", "timeout"),
			headers: []string{"If-Match", "If-None-Match"},
			body:    maxSpecBytes,
			change:  true,
			action:  "channel.put",
			handle:  typedBody(a.putChannel, tagApplied),
		},
		{
			pattern: "DELETE /v1/channels/{channel}",
			need:    needAdmin,
			query:   q("discard", "reason", "timeout"),
			headers: []string{"If-Match"},
			change:  true,
			action:  "channel.delete",
			handle:  typed(a.deleteChannel),
		},
		{pattern: "GET /v1/channels/{channel}/restore", need: needAdmin, query: q(), handle: typed(a.restoreProgress)},
		{
			pattern: "POST /v1/channels/{channel}/restore",
			need:    needRestorer,
			query:   q("timeout"),
			body:    maxSpecBytes + maxSmallBody,
			change:  true,
			action:  "channel.restore",
			handle:  typedBody(a.beginRestore),
		},
		{
			pattern: "POST /v1/channels/{channel}/restore/events",
			need:    needRestorer,
			query:   q("timeout"),
			body:    maxRestoreBatchBytes,
			change:  true,
			action:  "channel.restore",
			handle:  typedBody(a.restoreEvents),
		},
		{
			pattern: "POST /v1/channels/compare",
			need:    needAdmin,
			query:   q(),
			body:    apitype.MaxComparedBytes + maxSmallBody,
			change:  true,
			action:  "channel.compare",
			handle:  a.paged(listedBody(a.compareChannels)),
		},
		{
			pattern: "POST /v1/channels/{channel}/check",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSpecBytes,
			change:  true,
			action:  "connector.check",
			handle:  typedBody(a.checkConnectors),
		},
	}
}

func (a ledgerAPI) routes() []route {
	return []route{
		{pattern: "GET /v1/channels/{channel}/ledger", need: needViewer, query: q("stale"), handle: a.paged(typed(a.ledger))},
		{pattern: "GET /v1/ledgers", need: needViewer, query: q("stale"), handle: a.paged(listed(a.ledgers))},
	}
}

func (a sourceAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/channels/{channel}/offsets",
			need:    needOffsetReader,
			query:   q("stale"),
			handle:  a.paged(listed(a.offsets)),
		},
		{
			pattern: "GET /v1/channels/{channel}/offsets/{source}/{partition}",
			need:    needOffsetReader,
			query:   q("stale"),
			handle:  typed(a.offset),
		},
		{
			pattern: "POST /v1/channels/{channel}/offsets/release",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "offsets.release",
			handle:  typedBody(a.releaseOffsets),
		},
		{pattern: "GET /v1/channels/{channel}/sources", need: needViewer, query: q("stale"), handle: a.paged(typed(a.sources))},
		{
			pattern: "POST /v1/offsets/publish",
			need:    needAdmin,
			query:   q("reason", "timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "offsets.publish",
			handle:  typedBody(a.publishOffsets),
		},
		a.gapRoute("skip", true),
		a.gapRoute("retry", false),
	}
}

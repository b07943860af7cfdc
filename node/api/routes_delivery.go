package api

import (
	"penstock/fsm"
	"penstock/fsm/command"
)

// The routes by which operators steer and repair deliveries.

func (a emitterAPI) routes() []route {
	return []route{
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/retry",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "emitter.retry",
			handle:  typedBody(a.retry),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/test",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "emitter.test",
			handle:  typedBody(a.test),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/purge",
			need:    needOperatorOrAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionPurge,
			handle:  typedAction(a.purgeEmitter),
		},
	}
}

func (a pauseAPI) routes() []route {
	return []route{
		a.pauseRoute(fsm.KindEmitter, "pause", true),
		a.pauseRoute(fsm.KindEmitter, "resume", false),
		a.pauseRoute(fsm.KindSource, "pause", true),
		a.pauseRoute(fsm.KindSource, "resume", false),
	}
}

func (a delayedAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/channels/{channel}/delayed",
			need:    needViewer,
			query:   q("emitter", "type", "since", "until", "limit", "after"),
			handle:  a.paged(typed(a.list)),
		},
		{
			pattern: "POST /v1/delayed/{id}/send",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionSendDelayed,
			handle:  typedBody(a.send),
		},
		{
			pattern: "POST /v1/delayed/{id}/cancel",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionCancelDelayed,
			handle:  typedBody(a.cancelOne),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/delayed/cancel",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionCancelDelayed,
			handle:  typedAction(a.cancelSelected),
		},
	}
}

func (a deadLetterAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/dlq",
			need:    needViewer,
			query:   selectorParameters("order", "limit", "after", "events", "stale"),
			handle:  a.paged(listed(a.listDeadLetters)),
		},
		{pattern: "GET /v1/dlq/groups", need: needViewer, query: selectorParameters("stale"), handle: a.paged(listed(a.groups))},
		{pattern: "GET /v1/dlq/{id}", need: needViewer, query: q("stale"), handle: a.paged(typed(a.getDeadLetter))},
		{
			pattern: "POST /v1/dlq/replay",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.replay",
			handle:  typedAction(a.replay),
		},
		{
			pattern: "POST /v1/dlq/discard",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.discard",
			handle:  typedAction(a.discard),
		},
		{
			pattern: "POST /v1/dlq/discard/selected",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.discard",
			handle:  typedAction(a.discardSelected),
		},
		{
			pattern: "GET /v1/dlq/export",
			need:    needExporter,
			query:   selectorParameters("all_nodes"),
			stream:  true,
			action:  "dlq.export",
			handle:  a.streamed(handler{serve: a.export, response: linesMedia}),
		},
	}
}

func (a jobAPI) routes() []route {
	return []route{
		{pattern: "GET /v1/jobs", need: needViewer, query: q("stale"), handle: a.paged(listed(a.list))},
		{pattern: "GET /v1/jobs/{id}", need: needViewer, query: q("stale"), handle: a.paged(typed(a.get))},
		{
			pattern: "POST /v1/jobs",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "job.start",
			handle:  typedAction(a.start),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/move",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionMove,
			handle:  typedAction(a.move),
		},
		a.controlRoute("pause", command.JobPaused),
		a.controlRoute("resume", command.JobRunning),
		a.controlRoute("cancel", command.JobCancelled),
	}
}

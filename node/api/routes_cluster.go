package api

import (
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// The routes about the cluster and this node.

func (a statusAPI) routes() []route {
	return []route{
		{pattern: "GET /v1/status", need: needViewer, query: q("top", "channel"), handle: a.paged(typed(a.status))},
		{pattern: "GET /v1/history", need: needViewer, query: q("channel", "emitter", "last"), handle: a.paged(typed(a.history))},
		{pattern: "GET /v1/emitters", need: needViewer, query: q("channel"), handle: a.paged(listed(a.emitters))},
		{pattern: "GET /v1/emitters/{channel}/{emitter}", need: needViewer, query: q("only_failed"), handle: a.paged(typed(a.emitter))},
		{pattern: "GET /v1/tokens", need: needOperatorOrAdmin, query: q(), handle: a.paged(typed(a.tokens))},
		{pattern: "GET /v1/whoami", need: needCredential, query: q(), handle: typed(a.whoami)},
	}
}

func (a clusterAPI) routes() []route {
	return []route{
		{pattern: "GET /v1/cluster", need: needViewer, query: q(), handle: typed(a.clusterStatus)},
		{pattern: "GET /v1/cluster/members", need: needViewer, query: q(), handle: typed(a.listMembers)},
		{
			pattern: "POST /v1/cluster/members",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.join",
			handle:  typedBody(a.addMember),
		},
		{
			pattern: "DELETE /v1/cluster/members/{id}",
			need:    needAdmin,
			query:   q("timeout", "force", "reason"),
			change:  true,
			action:  "cluster.remove",
			handle:  typed(a.removeMember),
		},
		{
			pattern: "POST /v1/cluster/members/{id}/demote",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.demote",
			handle:  typedBody(a.demoteMember),
		},
		{
			pattern: "POST /v1/cluster/members/{id}/replace",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.replace",
			handle:  typedBody(a.replaceMember),
		},
		{
			pattern: "POST /v1/cluster/transfer",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.transfer",
			handle:  typedBody(a.transfer),
		},
		{
			pattern: "POST /v1/cluster/snapshot",
			need:    needAdmin,
			query:   q("timeout"),
			change:  true,
			action:  "cluster.snapshot",
			handle:  typed(a.snapshot),
		},
		{
			pattern: "PUT /v1/cluster/dedup",
			need:    needOperatorOrAdmin,
			query:   q("reason", "timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.dedup",
			handle:  typedBody(a.boundDedup),
		},
		{
			pattern: "POST /v1/cluster/confirm-time",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.confirm-time",
			handle:  typedBody(a.confirmTime),
		},
		{
			pattern: "POST /v1/cluster/resume",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.resume",
			handle:  typedBody(a.resume),
		},
	}
}

func (a backupAPI) routes() []route {
	return []route{
		{
			pattern: "POST /v1/cluster/backup",
			need:    needBackupTaker,
			query:   q("reason"),
			stream:  true,
			action:  "cluster.backup",
			handle:  handler{serve: a.backup, response: media("application/octet-stream")},
		},
		{
			pattern: "POST /v1/cluster/backup/start",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.backup.start",
			handle:  typedBody(a.startBackup),
		},
	}
}

func (a auditAPI) routes() []route {
	return []route{
		{
			pattern: "GET /v1/audit",
			need:    needOperatorOrAdmin,
			handle:  a.paged(listed(a.listAudit)),
			query:   q("after", "before", "limit", "order", "open", "action", "actor", "target", "result", "stale"),
		},
	}
}

func (a healthAPI) routes() []route {
	return []route{
		{pattern: "GET /healthz", need: needNothing, handle: typed(a.healthz)},
		{pattern: "GET /readyz", need: needNothing, handle: typed(a.readyz)},
	}
}

func (a metricsAPI) routes() []route {
	need := needViewer
	if a.public {
		need = needNothing
	}

	scrape := a.buffered(promhttp.HandlerFor(a.gatherer, promhttp.HandlerOpts{}))
	paged := a.paged(handler{serve: a.withFindings(scrape)})
	return []route{
		{pattern: "GET /metrics", need: need, handle: handler{serve: paidScrape(paged.serve), response: media("text/plain")}},
	}
}

func openAPIRoutes() []route {
	return []route{
		{pattern: "GET /openapi.yaml", need: needNothing, handle: handler{serve: serveOpenAPI, response: media("application/yaml")}},
	}
}

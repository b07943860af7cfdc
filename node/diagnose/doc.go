// Package diagnose says what is wrong with the cluster. Any node reports for all, also without a leader.
//
//	each node                          the node that responds
//	emitters it runs (emit.Status) ─┐
//	sources it runs                 ├─ report ─> view ─> status of each emitter ─> findings, the most urgent first
//	rejected requests, backups      │             ^
//	its metrics (conditions.go)     │             │
//	differing states (statecheck.go)┘             └─ replicated state, groups of dead letters, recent rates
//
// A report has only what no other node knows (report.go). All callers share the reports of one second, so many open
// pages cost the other nodes no more than one. A node that does not respond in time is named, and is itself a finding.
//
// The findings are also the metric penstock_finding (metrics.go), from which the alert rules page. So each rule and each
// threshold exists once, here. Findings describe the present, and the alert rules hold them over short gaps.
// The rule for severities is at the top of docs/operate/runbook.md.
//
// The package only observes the cluster, and leaves checking roles to node/api.
package diagnose

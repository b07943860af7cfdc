package diagnose

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// condition is a problem that a node detects in its own metrics. An ongoing condition clears within two minutes after its
// cause ends, while one that reports damage stays long enough to be seen.
//
// In its texts, {node} stands for the node, {figure} for the value that holds returns, and any other name in braces for a
// label of the series. A title without {node} is about the replicated state, so all nodes find the same.
type condition struct {
	kind     kind
	severity string
	after    time.Duration // how long the condition must hold before it is reported

	// holds returns the series that meet the condition, with a value that is higher the worse it is.
	holds  func(*readings) []series
	figure func(value float64) string

	title, consequence, remedy, command string
}

const seeLog = "See the node's log for the reason."

var metricConditions = []condition{
	{
		kind:        logDamaged,
		severity:    apitype.Critical,
		holds:       above("cluster_damaged_entries", 0),
		figure:      number,
		title:       "The log of {node} has damaged entries: {figure}",
		consequence: "The node runs no emitters until another node has supplied a copy.",
		remedy:      "Make sure that the other nodes are running.",
		command:     "penstock cluster status",
	},
	{
		kind:        checkpointDamaged,
		severity:    apitype.Warning,
		holds:       above("fsm_damaged_checkpoints_total", 0),
		title:       "{node} found damage in its state checkpoint, fsm.db",
		consequence: "Nothing is lost, and the node rewrites the file from memory. Its disk may damage other files too.",
		remedy:      "Check the disk and the memory of that machine. The finding lasts until the node restarts.",
	},
	{
		kind:        nodeInDoubt,
		severity:    apitype.Critical,
		holds:       above("cluster_in_doubt", 0),
		title:       "{node} may be missing log entries that it acknowledged",
		consequence: "It does not vote until it has caught up.",
		remedy:      "Make sure that the other nodes are running.",
		command:     "penstock cluster status",
	},
	{
		kind:        electedInDoubt,
		severity:    apitype.Critical,
		holds:       rose("cluster_doubt_elections_total", 24*time.Hour),
		title:       "{node} has voted although its log may be incomplete",
		consequence: "Entries that the damaged nodes had acknowledged may be lost.",
		remedy:      "Have the producers resend their latest events with the same ids (docs/operate/runbook.md#elected-in-doubt).",
		command:     "penstock audit",
	},
	{
		kind:        diskFilling,
		severity:    apitype.Warning,
		after:       15 * time.Minute,
		holds:       diskFillsWithin(4 * time.Hour),
		figure:      timeLeft,
		title:       "At this rate, the disk of {node} is full in {figure}",
		consequence: "Once the disk is full, the node will reject new events.",
		remedy:      "Find out which other files are using up the disk space, or enlarge the disk.",
	},
	{
		kind:        erasureOverdue,
		severity:    apitype.Warning,
		holds:       above("retention_erasure_overdue_seconds", 0),
		figure:      humanize.Seconds,
		title:       "{node} has missed wal.max_age by {figure}, because of {cause}",
		consequence: "Its files may still hold payloads that should have been erased.",
		remedy:      "Resolve whatever is keeping the old log entries, and the node will erase them automatically.",
	},
	{
		kind:        backlogFilling,
		severity:    apitype.Warning,
		holds:       above("retention_backlog_ratio", 0.5),
		figure:      percent,
		title:       "The backlog of {channel}/{emitter} is at {figure} of its limit",
		consequence: "At the limit, the channel rejects new events.",
		remedy:      "Fix whatever is holding up the emitter, or raise retention.max_unresolved.",
		command:     "penstock channel show {channel}",
	},
	{
		kind:        quotaFilling,
		severity:    apitype.Warning,
		holds:       sharedAbove(0.5),
		figure:      percent,
		title:       "The cluster uses {figure} of its capacity for {resource}",
		consequence: "Any channel that has reached its quota is blocked, or rejects events, until some of this capacity is freed.",
		remedy:      "Replay or discard the failed events of the channel that has the most.",
		command:     "penstock dlq",
	},
	{
		kind:        volumeFilling,
		severity:    apitype.Warning,
		holds:       ratioAbove("dlq_size_bytes", "dlq_max_bytes", 0.5),
		figure:      percent,
		title:       "The dead-letter volume of {node} is {figure} full",
		consequence: "At its quota, a channel stops delivering.",
		remedy:      "Replay or discard dead letters.",
		command:     "penstock dlq",
	},
	{
		kind:        volumeFull,
		severity:    apitype.Critical,
		holds:       above("dlq_full", 0),
		title:       "The dead-letter volume of {node} is full",
		consequence: "At least one channel has stopped delivering, but no events are lost.",
		remedy:      "Replay or discard dead letters.",
		command:     "penstock dlq",
	},
	{
		kind:        volumeFailing,
		severity:    apitype.Critical,
		holds:       rose("dlq_write_failures_total", recently),
		title:       "{node} cannot write dead letters",
		consequence: "Their deliveries stay pending, and the erasure of resolved ones may have to wait.",
		remedy:      seeLog,
	},
	{
		kind:        volumeFailing,
		severity:    apitype.Warning,
		holds:       above("dlq_prune_failing", 0),
		title:       "{node} cannot remove resolved dead letters from its volume",
		consequence: "The erasure of their payloads waits, even beyond wal.max_age.",
		remedy:      "Free some space on that disk. If it isn't full, see the node's log for the reason.",
	},
	{
		kind:        volumeDamaged,
		severity:    apitype.Warning,
		holds:       rose("dlq_quarantined_total", time.Hour),
		figure:      number,
		title:       "The dead-letter volume of {node} had damaged lines in the last hour: {figure}",
		consequence: "They were moved to quarantine.jsonl. The log still has their events.",
		remedy:      "Check the disk.",
	},
	{
		kind:        deliveriesLost,
		severity:    apitype.Warning,
		holds:       rose("emit_deliveries_total", 10*time.Minute, "outcome", "lost"),
		title:       "{channel}/{emitter} has lost events in the last ten minutes",
		consequence: "The channel is at-most-once, so a failed attempt is not retried.",
		remedy:      "Fix the destination.",
		command:     "penstock emitter show {channel}/{emitter}",
	},
	{
		kind:        pluginFailing,
		severity:    apitype.Warning,
		holds:       pluginKeepsFailing,
		figure:      number,
		title:       "The plugin of {role} {channel}/{name} has failed {figure} times in 15 minutes",
		consequence: "The plugin is failing to start, crashing, exceeding a resource limit, or ending with an error.",
		remedy:      "See the log of the node that runs it for the reason.",
		command:     "penstock connector check {channel}",
	},
	{
		kind:        sourceWaiting,
		severity:    apitype.Warning,
		after:       time.Minute,
		holds:       where("source_up", func(v float64) bool { return v == 0 }),
		title:       "Source {channel}/{source} is not reading",
		consequence: "Records pile up in the other system.",
		remedy:      "Check what the source is waiting for.",
		command:     "penstock source list {channel}",
	},
	{
		kind:        cleanupAbandoned,
		severity:    apitype.Warning,
		holds:       rose("source_cleanups_abandoned_total", time.Hour),
		title:       "{node} could not clean up after a removed source",
		consequence: "A replication slot or a consumer may be left in the other system.",
		remedy:      "Remove it there.",
	},
	{
		kind:        idsNearlyFull,
		severity:    apitype.Warning,
		holds:       above("fsm_dedup_full_ratio", 0.8),
		figure:      percent,
		title:       "{channel} is at {figure} of its limit of producer ids",
		consequence: "At the limit, it rejects new ids or forgets old ones early.",
		remedy:      "Shorten dedup.window, or raise the limit.",
		command:     "penstock channel show {channel}",
	},
	{
		kind:        idsNearBound,
		severity:    apitype.Warning,
		holds:       ratioAbove("fsm_dedup_bytes", "fsm_dedup_bound_bytes", 0.9),
		figure:      percent,
		title:       "Producer ids use {figure} of their memory",
		consequence: "At the limit, the channels with the most ids forget their oldest early.",
		remedy:      "Shorten dedup.window, or raise the memory limit for ids.",
		command:     "penstock cluster status",
	},
	{
		kind:        windowShortened,
		severity:    apitype.Warning,
		holds:       ratioAbove("fsm_dedup_declared_window_seconds", "fsm_dedup_window_seconds", 1),
		figure:      func(v float64) string { return percent(1 / v) },
		title:       "{channel} remembers ids for only {figure} of its dedup.window",
		consequence: "A late duplicate is accepted again.",
		remedy:      "Shorten dedup.window, or raise the limit.",
		command:     "penstock channel show {channel}",
	},
	{
		kind:        actionWithoutOutcome,
		severity:    apitype.Warning,
		holds:       above("audit_oldest_open_seconds", 120),
		figure:      humanize.Seconds,
		title:       "An audited operation has had no outcome for {figure}",
		consequence: "It may or may not have taken effect.",
		remedy:      "Find it, and check its effect.",
		command:     "penstock audit --open",
	},
	{
		kind:        clockWrong,
		severity:    apitype.Warning,
		after:       5 * time.Minute,
		holds:       offBy("cluster_clock_deviation_seconds", 1),
		figure:      humanize.Seconds,
		title:       "The clock of {node} is {figure} from those of the others",
		consequence: "Its log lines have wrong times. Windows and retries are not affected.",
		remedy:      "Check time synchronization (NTP) on that node.",
	},
	{
		kind:        timeOffset,
		severity:    apitype.Warning,
		after:       15 * time.Minute,
		holds:       offBy("cluster_time_offset_seconds", 60),
		figure:      humanize.Seconds,
		title:       "Penstock's time is {figure} from the clocks, as {node} sees them",
		consequence: "Timestamps and deliver_at may be off. Windows and retries are not affected.",
		remedy:      "Check time synchronization (NTP) on all nodes. Penstock follows the clocks once those of a majority agree.",
	},
	{
		kind:        plaintextAccepted,
		severity:    apitype.Warning,
		after:       time.Hour,
		holds:       where("tls_mode", func(v float64) bool { return v == 1 }, "mode", "accept"),
		title:       "The {port} port of {node} still accepts plaintext",
		consequence: "While the TLS mode is accept, anyone can still connect without encryption.",
		remedy:      "Switch the port to require.",
	},
	{
		kind:        certificateExpired,
		severity:    apitype.Critical,
		holds:       expiredFor(0, math.MaxInt64),
		figure:      humanize.Seconds,
		title:       "The {certificate} certificate of {node} expired {figure} ago",
		consequence: "Clients and other nodes reject this node.",
		remedy:      "Replace its files. The node loads them within a second.",
	},
	{
		kind:        certificateExpiring,
		severity:    apitype.Warning,
		holds:       expiredFor(-14*24*time.Hour, 0),
		figure:      timeLeft,
		title:       "The {certificate} certificate of {node} expires in {figure}",
		consequence: "After that, clients and other nodes reject this node.",
		remedy:      "Renew it.",
	},
	{
		kind:        tlsFilesInvalid,
		severity:    apitype.Warning,
		holds:       above("tls_reload_failing", 0),
		title:       "{node} cannot load its TLS files",
		consequence: "The node is still using the previous files, but would fail to restart.",
		remedy:      seeLog,
	},
	{
		kind:        nodeUnguarded,
		severity:    apitype.Critical,
		holds:       above("node_unguarded", 0),
		title:       "{node} listens beyond loopback without tokens",
		consequence: "Anyone who can reach it can send and read events.",
		remedy:      "Set auth.tokens (docs/operate/access.md), or auth.allow_anonymous: true if this is meant.",
	},
	{
		kind:        tokenFileInvalid,
		severity:    apitype.Warning,
		holds:       above("node_tokens_reload_failing", 0),
		title:       "{node} cannot load its token file",
		consequence: "It uses the previous tokens, so a revoked one still works, and the node would fail to restart.",
		remedy:      seeLog,
	},
	{
		kind:        issuerUnreachable,
		severity:    apitype.Warning,
		after:       time.Minute,
		holds:       above("node_oidc_issuer_failing", 0),
		title:       "{node} cannot fetch the keys of the OIDC issuer",
		consequence: "After 24 hours or a restart, it rejects OIDC tokens.",
		remedy:      seeLog,
	},
	{
		kind:        offsetsBehind,
		severity:    apitype.Warning,
		holds:       above("offsets_lag_seconds", 300),
		figure:      humanize.Seconds,
		title:       "{node} has not updated the offsets table for {figure}",
		consequence: "A source that resumed from the table would send more duplicate records.",
		remedy:      seeLog,
		command:     "penstock offsets publish",
	},
	{
		kind:        offsetsConflict,
		severity:    apitype.Warning,
		holds:       above("offsets_conflict", 0),
		title:       "{node} has stopped writing to the offsets table",
		consequence: "The table holds the offsets of another cluster or history.",
		remedy:      seeLog,
		command:     "penstock offsets publish",
	},
	{
		kind:        nonvoterBehind,
		severity:    apitype.Warning,
		holds:       above("cluster_nonvoter_lag_seconds", 60),
		figure:      humanize.Seconds,
		title:       "{member} has no vote, and its copy of the log is {figure} behind",
		consequence: "If all voters were lost now, a recovery from it would lose the events of that time.",
		remedy:      "Check that the node is running, and that its network and disk are keeping up. A node that has just joined needs time.",
		command:     "penstock cluster status",
	},
	{
		kind:        bucketSilent,
		severity:    apitype.Critical,
		holds:       above("bucket_newest_object_age_seconds", 10),
		figure:      humanize.Seconds,
		title:       "{node} has not written to the bucket for {figure}",
		consequence: "It accepts no events.",
		remedy:      seeLog,
	},
	{
		kind:        bucketErrors,
		severity:    apitype.Warning,
		holds:       roseBy("bucket_failed_requests_total", recently, 6),
		title:       "Requests of {node} to the bucket keep failing",
		consequence: "Acknowledgements and deletions are late.",
		remedy:      seeLog,
	},
	{
		kind:        frequentTakeovers,
		severity:    apitype.Warning,
		holds:       takeOvers,
		figure:      number,
		title:       "The bucket's active node has changed {figure} times in 15 minutes",
		consequence: "Each change interrupts ingest for several seconds.",
		remedy:      "The logs of both nodes have the reasons.",
	},
	{
		kind:        panicked,
		severity:    apitype.Warning,
		holds:       rose("node_panics_total", 10*time.Minute),
		title:       "{node} has recovered from a panic",
		consequence: "A request got a 500, or a delivery attempt failed. This is a bug in Penstock.",
		remedy:      "Please report it, with the stack from the node's log.",
	},
}

func number(v float64) string { return humanize.Number(int64(v)) }

// percent rounds down, so that it never calls something full that is not.
func percent(ratio float64) string { return fmt.Sprintf("%d %%", int(ratio*100+1e-9)) }

// timeLeft formats the time until a future event, which is given as a negative number of seconds.
func timeLeft(v float64) string { return humanize.Seconds(-v) }

// offBy finds the gauges that are further than limit from 0.
func offBy(name string, limit float64) func(*readings) []series {
	return func(r *readings) (found []series) {
		for _, s := range r.series(name) {
			if s.value = math.Abs(s.value); s.value > limit {
				found = append(found, s)
			}
		}
		return found
	}
}

// expiredFor finds the certificates that expired between from and to ago. The value of a result is that time, in seconds.
func expiredFor(from, to time.Duration) func(*readings) []series {
	return func(r *readings) (found []series) {
		for _, s := range r.series("tls_expiry_timestamp_seconds") {
			s.value = float64(time.Now().Unix()) - s.value
			if s.value >= from.Seconds() && s.value < to.Seconds() {
				found = append(found, s)
			}
		}
		return found
	}
}

// sharedAbove finds the shared resources whose total use exceeds limit. It leaves out the log, which logFinding covers.
func sharedAbove(limit float64) func(*readings) []series {
	return func(r *readings) (found []series) {
		sums := map[string]float64{}
		for _, s := range r.series("quota_used_ratio") {
			sums[s.labels["resource"]] += s.value
		}
		for resource, sum := range sums {
			if sum > limit && resource != "log" {
				found = append(found, series{labels: labels{"resource": strings.ReplaceAll(resource, "_", " ")}, value: sum})
			}
		}
		return found
	}
}

// diskFillsWithin finds a disk that would be full within d if other files kept growing as they did in the last hour. The
// log's own growth does not count, because its history is deleted when space runs out, and logFinding watches the rest. The
// value of a result is in the form that timeLeft expects.
func diskFillsWithin(d time.Duration) func(*readings) []series {
	return func(r *readings) (found []series) {
		for _, s := range r.series("wal_free_bytes") {
			if s.value < 0 { // unknown
				continue
			}
			for _, log := range r.series("wal_retained_bytes") {
				s.value += log.value
			}

			change, over := r.change(s, time.Hour)
			if over <= 0 || change >= 0 {
				continue
			}
			if s.value = s.value / change * over.Seconds(); -s.value < d.Seconds() {
				found = append(found, s)
			}
		}
		return found
	}
}

// pluginKeepsFailing finds the plugins with more than three failures in 15 minutes, the last of them recent.
func pluginKeepsFailing(r *readings) []series {
	return slices.DeleteFunc(roseBy("plugin_failures_total", 15*time.Minute, 3)(r), func(s series) bool {
		return r.unchangedFor(s) > recently
	})
}

// takeOvers detects frequent changes of the bucket's active node. It only sees those since this process started.
func takeOvers(r *readings) (found []series) {
	for _, s := range r.series("bucket_epoch") {
		if s.value, _ = r.change(s, 15*time.Minute); s.value > 4 {
			found = append(found, s)
		}
	}
	return found
}

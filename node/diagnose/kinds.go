package diagnose

import (
	"cmp"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// kind is one sort of finding. docs/internals/extending.md says how to add one.
type kind string

// A problem is what an alert is named after. Kinds that turn into each other during one incident share a problem,
// and every other kind is a problem of its own. It does not depend on a node's memory, so all nodes agree on it.
const (
	ownProblem      = ""
	problemDelivery = "delivery"
	problemIngest   = "ingest"
	problemSource   = "source"
	problemNode     = "node"
)

// This table has every kind, with its problem and its summary. Findings of the same severity are listed in this order, so a
// cause must come before its consequences.
var (
	// The cluster and its nodes.
	noLeader        = declare("no-leader", ownProblem, "The cluster has no leader, so it accepts no events.")
	clusterHeld     = declare("cluster-held", ownProblem, "The cluster is held after a restore or a recovery, so it accepts and sends no events.")
	seedForeign     = declare("seed-foreign", ownProblem, "A seed node belongs to another cluster with the same name.")
	stateDiffers    = declare("state-differs", ownProblem, "Nodes have different states for the same log, so events may be lost.")
	unbalanced      = declare("ledger-unbalanced", ownProblem, "An emitter's ledger does not balance, which is a bug in Penstock.")
	nodeSilent      = declare("node-silent", problemNode, "A node is not responding.")
	nodeNotReady    = declare("node-not-ready", problemNode, "A node is not ready, and may reject new events.")
	nodeSlow        = declare("node-slow", problemNode, "A node is much slower than the others, which have taken over its work.")
	seedWaiting     = declare("seed-waiting", ownProblem, "A seed node is running, but has not been joined to the cluster.")
	noSpareVoter    = declare("no-spare-voter", ownProblem, "The cluster has only two voters, so one failure would stop it.")
	levelHeld       = declare("feature-level-held", ownProblem, "A member or a setting keeps the feature level down, so new features and fixes are switched off.")
	timeUnconfirmed = declare("time-unconfirmed", ownProblem, "The clocks have jumped forward, and the new time needs to be confirmed.")

	// Channels.
	restoreUnfinished = declare("restore-unfinished", ownProblem, "A restore of the channel was started, but has not finished.")
	channelFull       = declare("channel-full", problemIngest, "The channel is rejecting events because it is out of space.")
	secretUnusable    = declare("secret-unusable", problemIngest, "A node cannot use a secret of the channel's inbound webhooks.")
	channelRejecting  = declare("channel-rejecting", problemIngest, "All requests to the channel are being rejected.")
	schemaMisread     = declare("schema-misread", ownProblem, "A stored schema refers to a file that it does not contain.")
	channelUnknown    = declare("channel-unknown", ownProblem, "A producer is sending events to a channel that does not exist.")
	offsetsHeld       = declare("offsets-held", ownProblem, "A producer has not resent the events that a restore or a recovery may have lost.")

	// Emitters and sources.
	emitterBlocked      = declare("emitter-blocked", problemDelivery, "The emitter is blocked inside Penstock, and delivers nothing.")
	emitterDown         = declare("destination-down", problemDelivery, "The destination is down, so events are waiting.")
	credentialsRejected = declare("credentials-rejected", problemDelivery, "The emitter's credentials are being rejected, or cannot be loaded.")
	filterMismatch      = declare("filter-mismatch", ownProblem, "The emitter's filter matches no events.")
	keysParked          = declare("keys-parked", ownProblem, "Failed events are blocking later events with the same order key.")
	awaitsBacklog       = declare("awaits-backlog", ownProblem, "New events are waiting for the backlog from before a change of the channel.")
	sourceFailing       = declare("source-failing", problemSource, "The source has failed, and is not reading events.")
	channelSilent       = declare("channel-silent", problemIngest, "The channel has received no events for longer than its silent_after.")
	deadLetters         = declare("dead-letters", ownProblem, "Events could not be delivered, and have become dead letters.")
	poison              = declare("poison", ownProblem, "Events cannot be delivered as they are, and have been set aside as poison.")
	emitterFailing      = declare("emitter-failing", problemDelivery, "Deliveries to the destination keep failing.")
	emitterBehind       = declare("emitter-behind", problemDelivery, "Events are waiting for longer than the emitter's late_after.")
	emitterPaused       = declare("emitter-paused", ownProblem, "Events are waiting for an emitter that is paused.")
	emitterMoved        = declare("emitter-moved", ownProblem, "The emitter failed from one node, and works from another.")
	transformBypassed   = declare("transform-bypassed", ownProblem, "A field that the emitter's transform leaves out can still reach a destination.")
	oftenReceived       = declare("often-received", problemDelivery, "Workers keep receiving the same message without deleting it.")
	jobStuck            = declare("job-stuck", ownProblem, "A replay job or a move task is making no progress.")
	windowFilling       = declare("window-filling", ownProblem, "An old pending event limits how far the emitter can advance.")

	// The log and its backups.
	logFilling           = declare("log-filling", ownProblem, "Undelivered events and dead letters are filling the log.")
	backupUnencrypted    = declare("backup-unencrypted", ownProblem, "Backups have stopped because the leader has no encryption key configured.")
	backupForked         = declare("backup-forked", ownProblem, "Another copy of this cluster is writing to the same backup location.")
	backupSettingsDiffer = declare("backup-settings-differ", ownProblem, "The nodes have different backup settings.")
	backupBehind         = declare("backup-behind", ownProblem, "Recent changes have not reached the backup bucket.")
	backupGap            = declare("backup-gap", ownProblem, "Part of the backup is missing, so some points in time cannot be restored.")
	backupFailed         = declare("backup-failed", ownProblem, "A backup has failed.")
	backupLeftOver       = declare("backup-left-over", ownProblem, "Backups under another id of this cluster are never pruned.")
	backupOverdue        = declare("backup-overdue", ownProblem, "The scheduled backup is overdue.")

	// What a node finds in its own metrics. See conditions.go.
	logDamaged           = declare("log-damaged", ownProblem, "A node's log has damaged entries.")
	checkpointDamaged    = declare("checkpoint-damaged", ownProblem, "A node found its saved state damaged, so its disk is suspect.")
	nodeInDoubt          = declare("node-in-doubt", ownProblem, "A node may have lost log entries that it had acknowledged.")
	electedInDoubt       = declare("elected-in-doubt", ownProblem, "Nodes with damaged logs elected a leader, so acknowledged events may be lost.")
	diskFilling          = declare("disk-filling", ownProblem, "A node's disk will be full within four hours at the current rate.")
	erasureOverdue       = declare("erasure-overdue", ownProblem, "A node still holds payloads that are older than wal.max_age.")
	backlogFilling       = declare("backlog-filling", ownProblem, "The emitter's backlog is over half of its limit.")
	quotaFilling         = declare("quota-filling", ownProblem, "Failed events use over half of a capacity that all channels share.")
	volumeFilling        = declare("volume-filling", ownProblem, "A node's dead-letter volume is over half full.")
	volumeFull           = declare("volume-full", ownProblem, "A node's dead-letter volume is full, which stops deliveries.")
	volumeFailing        = declare("volume-failing", ownProblem, "A node cannot write to its dead-letter volume.")
	volumeDamaged        = declare("volume-damaged", ownProblem, "A node found damaged records on its dead-letter volume.")
	deliveriesLost       = declare("deliveries-lost", ownProblem, "Deliveries on an at-most-once channel have failed, and their events are lost.")
	pluginFailing        = declare("plugin-failing", ownProblem, "A plugin keeps failing.")
	sourceWaiting        = declare("source-waiting", problemSource, "The source has not read any events for a minute.")
	cleanupAbandoned     = declare("cleanup-abandoned", ownProblem, "A removed source has left resources behind in the other system.")
	idsNearlyFull        = declare("ids-nearly-full", ownProblem, "The channel is close to its limit of event ids for deduplication.")
	idsNearBound         = declare("ids-near-bound", ownProblem, "Event ids for deduplication are close to their memory limit.")
	windowShortened      = declare("window-shortened", ownProblem, "The channel deduplicates over a shorter time than its dedup.window.")
	actionWithoutOutcome = declare("action-without-outcome", ownProblem, "An operator's action was started, but its outcome was not recorded.")
	clockWrong           = declare("clock-wrong", ownProblem, "A node's clock differs from those of the other nodes.")
	timeOffset           = declare("time-offset", ownProblem, "Penstock's time differs from the nodes' clocks by more than a minute.")
	plaintextAccepted    = declare("plaintext-accepted", ownProblem, "A port still accepts connections without TLS.")
	nodeUnguarded        = declare("node-unguarded", ownProblem, "A node without tokens lets anyone on the network send and read events.")
	certificateExpired   = declare("certificate-expired", ownProblem, "A node's TLS certificate has expired.")
	certificateExpiring  = declare("certificate-expiring", ownProblem, "A node's TLS certificate expires within 14 days.")
	tlsFilesInvalid      = declare("tls-files-invalid", ownProblem, "A node cannot load its TLS files, and would fail to restart.")
	tokenFileInvalid     = declare("token-file-invalid", ownProblem, "A node cannot load its token file, so revoked tokens still work there.")
	issuerUnreachable    = declare("issuer-unreachable", ownProblem, "A node cannot fetch the signing keys of the OIDC issuer.")
	offsetsBehind        = declare("offsets-behind", ownProblem, "The offsets table is not being updated.")
	offsetsConflict      = declare("offsets-conflict", ownProblem, "The leader has stopped writing to the offsets table because of a conflict.")
	nonvoterBehind       = declare("nonvoter-behind", ownProblem, "A non-voting member's copy of the log is more than a minute behind.")
	bucketSilent         = declare("bucket-silent", ownProblem, "Writes to the log's bucket have stopped.")
	bucketErrors         = declare("bucket-errors", ownProblem, "Requests to the log's bucket keep failing.")
	frequentTakeovers    = declare("frequent-takeovers", ownProblem, "The active node keeps changing, which interrupts ingest.")
	panicked             = declare("panic", ownProblem, "A request handler or a delivery attempt has panicked, which is a bug in Penstock.")

	// These come last, because unauthenticated callers can cause some of them, and must not push others off the list.
	tokenExpired    = declare("token-expired", ownProblem, "A caller is using an expired token.")
	tokenExpiring   = declare("token-expiring", ownProblem, "A token or an access key expires within 14 days.")
	noBackup        = declare("no-backup", ownProblem, "The cluster has no backup.")
	outcomesChanged = declare("outcomes-changed", ownProblem, "The share of requests or deliveries with a bad outcome has risen markedly.")
)

// declaration is one row of the table of kinds.
type declaration struct {
	rank    int
	problem string
	summary string // one sentence without names or figures, which the alerts also use
}

// kinds is filled while the package is initialized, in the order of the table, and never changes afterwards.
var kinds = map[kind]declaration{}

func declare(k kind, problem, summary string) kind {
	kinds[k] = declaration{rank: len(kinds), problem: problem, summary: summary}
	return k
}

func (k kind) rank() int {
	if declared, ok := kinds[k]; ok {
		return declared.rank
	}

	// A newer node may report a condition that this one doesn't know. It is listed with the last of the known ones.
	return kinds[panicked].rank
}

// is reports whether the finding is of this kind.
func (k kind) is(f apitype.Finding) bool { return f.Kind == string(k) }

// of completes a finding of this kind.
func (k kind) of(severity string, f apitype.Finding) apitype.Finding {
	f.Kind = string(k)
	f.Severity = severity
	f.Cause = humanize.Sentence(f.Cause)
	return f
}

func problemOf(f apitype.Finding) string {
	// A change in outcomes is the mild form of whatever can go wrong with its subject.
	if outcomesChanged.is(f) {
		if f.Emitter != "" {
			return problemDelivery
		}
		return problemIngest
	}

	return cmp.Or(kinds[kind(f.Kind)].problem, f.Kind)
}

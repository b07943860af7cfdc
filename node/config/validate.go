package config

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/event"
	"penstock/internal/spec"
	"penstock/wal"
)

// minMaxAge is the shortest wal.max_age. A shorter one starts a segment every few seconds, and on slow disks the extra fsyncs
// would stall deliveries.
const minMaxAge = 2 * time.Minute

var namePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)

// reference matches a reference to a secret.
var reference = regexp.MustCompile(`^\$\{(file|env):[^}]+\}$`)

const nameAllowed = "want 1 to 63 of a-z 0-9 . _ - that start with a letter or digit"

// checker collects every wrong setting of one Config; it changes nothing.
type checker struct {
	*Config
	errs []error
}

func (k *checker) bad(key, value, allowed string) {
	k.errs = append(k.errs, k.fault(key, value, allowed))
}

// Validate reports every invalid setting, one per line. It uses neither DNS (see CheckNames) nor the disk.
func (c *Config) Validate() error {
	k := &checker{Config: c}
	k.identity()
	k.addresses()
	k.tlsFiles()
	k.tlsModes()
	k.sqsURL()
	k.membership()
	k.timers()
	k.storage()
	k.s3()
	k.offsets()
	k.emitters()
	k.plugins()
	k.backup()
	k.limits()
	k.logging()
	return errors.Join(k.errs...)
}

// identity checks the names of the node and the cluster, the data directory, and the auth and console sections.
func (k *checker) identity() {
	if k.Node.ID == "" {
		k.bad("node.id", "", "must be set, in the file or with --id: this node's name, such as n1")
	} else if !namePattern.MatchString(k.Node.ID) {
		k.bad("node.id", k.Node.ID, nameAllowed)
	}
	if !namePattern.MatchString(k.Cluster.Name) {
		k.bad("cluster.name", k.Cluster.Name, nameAllowed)
	}
	if k.Node.DataDir == "" {
		k.bad("node.data_dir", "", "must be set, in the file or with --data-dir: the directory that holds all of this node's state")
	}

	k.auth()
	k.console()
}

func (k *checker) logging() {
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, k.Log.Level) {
		k.bad("log.level", k.Log.Level, "want debug, info, warn or error")
	}
	if k.Log.Format != "json" && k.Log.Format != "text" {
		k.bad("log.format", k.Log.Format, "want json or text")
	}
}

func (k *checker) addresses() {
	seen := map[string]string{}
	for _, a := range k.listeners() {
		if err := checkListen(a.value); err != nil {
			k.bad(a.key, a.value, err.Error())
			continue
		}
		if _, port, _ := splitAddress(a.value); port == 0 {
			continue
		}

		if other, taken := seen[a.value]; taken {
			k.bad(a.key, a.value, "this address is already used by "+other)
		}
		seen[a.value] = a.key
	}

	if k.Node.Debug != "" {
		if host, _, err := splitAddress(k.Node.Debug); err == nil && !loopback(host) {
			k.bad("node.debug", k.Node.Debug, "want a loopback address: profiles are for this machine only")
		}
	}

	k.advertised()
}

// advertised checks the addresses that other nodes will dial. A cluster of one needs none.
func (k *checker) advertised() {
	for _, a := range []struct{ key, explicit, bound string }{
		{"node.advertise", k.Node.Advertise, k.Node.Raft},
		{"node.advertise_gossip", k.Node.AdvertiseGossip, k.GossipAdvertise()},
		{"node.advertise_http", k.Node.AdvertiseHTTP, k.HTTPAdvertise()},
	} {
		if _, set := k.origins[a.key]; a.explicit != "" || set {
			if err := checkDial(a.explicit); err != nil {
				k.bad(a.key, a.explicit, err.Error())
			}
			continue
		}

		host, _, err := splitAddress(a.bound)
		if err == nil && unspecified(host) && !k.Single() && a.key == "node.advertise" {
			k.bad(a.key, "", "must be set to the address that other nodes dial, because node.raft listens on all interfaces ("+a.bound+")")
		}
	}
}

func (k *checker) sqsURL() {
	if k.Node.SQSURL == "" {
		return
	}

	u, err := url.Parse(k.Node.SQSURL)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != ""
	if !isHTTP || u.Scheme+"://"+u.Host != strings.TrimSuffix(k.Node.SQSURL, "/") {
		k.bad("node.sqs_url", k.Node.SQSURL, "want http://HOST or https://HOST, perhaps with a port")
	}
}

type listener struct{ key, value string }

func (k *checker) listeners() []listener {
	l := []listener{{"node.http", k.Node.HTTP}, {"node.raft", k.Node.Raft}, {"node.gossip", k.Node.Gossip}}
	if k.Node.SQS != "" {
		l = append(l, listener{"node.sqs", k.Node.SQS})
	}
	if k.Node.Debug != "" {
		l = append(l, listener{"node.debug", k.Node.Debug})
	}
	return l
}

// membership checks the seeds and the gossip keys.
func (k *checker) membership() {
	seen := map[string]bool{}
	for i, seed := range k.Cluster.Seeds {
		if err := checkDial(seed); err != nil {
			k.bad("cluster.seeds", seed, fmt.Sprintf("item %d: %v", i+1, err))
		} else if seen[seed] {
			k.bad("cluster.seeds", seed, fmt.Sprintf("item %d: want each seed once", i+1))
		}
		seen[seed] = true
	}

	// A configuration built by hand may bring its keys in another way (node.Options.GossipKeys).
	if len(k.Cluster.GossipKeys) == 0 && !k.Single() && k.origins != nil {
		k.bad("cluster.gossip_keys", "", "must be set, because nodes authenticate each other with a shared key; "+
			"create one with `penstock cluster keygen --write FILE` and refer to it as ${file:FILE}")
	}
	for _, ref := range k.Cluster.GossipKeys {
		if !reference.MatchString(ref) {
			k.errs = append(k.errs, &Fault{
				Where:   k.origins["cluster.gossip_keys"].where,
				Key:     "cluster.gossip_keys",
				Value:   "(hidden)",
				Allowed: "want references, ${file:PATH} or ${env:NAME}; do not put the key itself in the configuration",
			})
		}
	}

	switch {
	case k.WAL.Storage == StorageDisk && len(k.Cluster.Seeds) > 1:
		k.bad("cluster.seeds", fmt.Sprint(len(k.Cluster.Seeds), " seeds"), "want none with wal.storage: disk, which is a cluster of one")
	case !k.Single() && len(k.Cluster.Seeds) == 0:
		k.bad("cluster.seeds", "", "must be set to the gossip addresses of the initial nodes (this node may be one of them); "+
			"for a single node, set wal.storage: disk instead")
	}
}

func (k *checker) timers() {
	k.span("cluster.heartbeat", k.Cluster.Heartbeat, 50*time.Millisecond, time.Minute)
}

func (k *checker) storage() {
	switch k.WAL.Storage {
	case StorageClustered, StorageDisk, StorageS3:
	default:
		k.bad("wal.storage", k.WAL.Storage, "want clustered, disk or s3")
	}

	if n := k.WAL.SegmentBytes; n < mib || n > wal.MaxSegmentBytes || n%wal.SegmentStep != 0 {
		k.bad("wal.segment_bytes", n.String(), fmt.Sprintf("want a multiple of %s from %s to %s", spec.Size(wal.SegmentStep), mib, spec.Size(wal.MaxSegmentBytes)))
	}
	if k.WAL.MaxBytes != 0 {
		k.size("wal.max_bytes", k.WAL.MaxBytes, 4*k.WAL.SegmentBytes, 1<<20*gib)
	}
	k.span("wal.max_age", k.WAL.MaxAge, minMaxAge, 20*365*24*time.Hour)
	if k.WAL.Scrub != 0 {
		k.span("wal.scrub", k.WAL.Scrub, time.Second, 365*24*time.Hour)
	}

	k.size("cluster.snapshot_bytes", k.Cluster.SnapshotBytes, mib, 1024*gib)
	k.number("cluster.trailing_entries", k.Cluster.TrailingEntries, 16, 10_000_000)
	k.number("cluster.max_feature_level", k.Cluster.MaxFeatureLevel, 0, 1000)

	d := k.DeadLetter
	if d.Directory != "" && k.Node.DataDir != "" && filepath.Clean(d.Directory) == filepath.Clean(k.Node.DataDir) {
		k.bad("dead_letter.directory", d.Directory, "want a separate directory, not node.data_dir itself")
	}
	k.number("dead_letter.max_files", d.MaxFiles, 2, 1_000_000)
	k.number("dead_letter.max_open", d.MaxOpen, 1000, 1_000_000_000)
	if d.MaxBytes != 0 {
		k.size("dead_letter.max_bytes", d.MaxBytes, mib, 1<<20*gib)
	}
	k.span("dead_letter.scan", d.Scan, time.Second, 24*time.Hour)
	if d.MaxAge != 0 {
		k.span("dead_letter.max_age", d.MaxAge, time.Minute, 100*365*24*time.Hour)
	}
}

func (k *checker) limits() {
	l := k.Limits
	k.size("limits.body_bytes", l.BodyBytes, kib, event.MaxBodyBytes)
	k.size("limits.event_bytes", l.EventBytes, kib, max(kib, l.BodyBytes))
	k.number("limits.events", l.Events, 1, event.MaxEvents)

	eachInRange := l.BodyBytes <= event.MaxBodyBytes && l.Events <= event.MaxEvents
	if fitting := event.MaxEventsIn(int(l.BodyBytes)); eachInRange && l.Events > fitting {
		k.bad("limits.events", fmt.Sprint(l.Events), fmt.Sprintf(
			"want at most %d with a limits.body_bytes of %s, because a request must fit into one log entry", fitting, l.BodyBytes))
	}

	k.number("limits.depth", l.Depth, 1, 10_000)
	if l.DeliveryMemory != 0 {
		k.size("limits.delivery_memory", l.DeliveryMemory, 16*mib, 1024*gib)
	}
	k.size("limits.in_flight_bytes", l.InFlightBytes, max(kib, l.BodyBytes), 64*gib)
	k.number("limits.in_flight", l.InFlight, 1, 1_000_000)
	k.size("limits.header_bytes", l.HeaderBytes, 4*kib, mib)
	k.span("limits.header", l.Header, 100*time.Millisecond, time.Minute)
	k.span("limits.idle", l.Idle, time.Second, time.Hour)
	k.span("limits.connection_age", l.ConnectionAge, time.Second, 365*24*time.Hour)
	k.span("limits.audit_window", l.AuditWindow, 0, 365*24*time.Hour)
	k.number("limits.connections", l.Connections, 16, 1_000_000)
	k.number("limits.connections_per_address", l.ConnectionsPerAddress, 1, max(1, l.Connections))
	k.span("limits.request", l.Request, 100*time.Millisecond, 10*time.Minute)
	k.span("drain", k.Drain, time.Second, time.Hour)
	k.span("drain_delay", k.DrainDelay, 0, time.Hour)
}

// span reports whether d is between lo and hi, and records a fault if it is not.
func (k *checker) span(key string, d spec.Duration, lo, hi time.Duration) bool {
	if time.Duration(d) >= lo && time.Duration(d) <= hi {
		return true
	}
	k.bad(key, d.String(), fmt.Sprintf("want %s to %s", spec.Duration(lo), spec.Duration(hi)))
	return false
}

func (k *checker) size(key string, n, lo, hi spec.Size) {
	if n < lo || n > hi {
		k.bad(key, n.String(), fmt.Sprintf("want %s to %s", lo, hi))
	}
}

func (k *checker) number(key string, n, lo, hi int) {
	if n < lo || n > hi {
		k.bad(key, strconv.Itoa(n), fmt.Sprintf("want %d to %d", lo, hi))
	}
}

// Warnings describes settings that are valid but probably unintended.
func (c *Config) Warnings() []string {
	var out []string
	seeds := len(c.Cluster.Seeds)
	if !c.Single() && seeds > 0 && seeds%2 == 0 {
		out = append(out, fmt.Sprintf("cluster.seeds: %d members survive no more failures than %d, and need one more for a majority; an odd number is better", seeds, seeds-1))
	}
	if !c.Single() && seeds == 1 && slices.Contains(c.Cluster.Seeds, c.GossipAdvertise()) {
		out = append(out, "cluster.seeds: lists only this node, so its disk holds the only copy until other nodes join")
	}

	for _, name := range c.unknown {
		out = append(out, "$"+name+": ignored, because there is no such setting")
	}
	for _, name := range c.empty {
		out = append(out, "$"+name+": ignored, because it is empty; to clear a setting, use the file or --set KEY=")
	}
	out = append(out, c.tlsWarnings()...)

	if host, _, err := net.SplitHostPort(c.RaftAdvertise()); err == nil && loopback(host) && len(c.Cluster.Seeds) > 0 {
		for _, seed := range c.Cluster.Seeds {
			if h, _, err := net.SplitHostPort(seed); err == nil && !loopback(h) {
				out = append(out, "node.advertise: "+c.RaftAdvertise()+" is loopback, but the seed "+seed+" is not: other machines cannot dial this node")
				break
			}
		}
	}
	return out
}

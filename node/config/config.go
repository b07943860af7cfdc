// Package config loads and validates the configuration of one node. Flags override PENSTOCK_SECTION_KEY
// variables, which override the file. A wrong setting is reported before the node creates anything on disk.
//
// Each error is one line with the origin (file:line:column, variable or flag), the key, the value and the
// allowed values. The package opens no listener and writes no file. Its only network access is the lookup of
// the node's own advertised names.
package config

import (
	"path/filepath"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

// Config holds all settings of one node. Get one from Default or Load.
//
// The struct tags are the schema. doc is the comment in Example. sample is the value that Example shows
// instead of the default; a leading # comments the line out. reload marks settings that SIGHUP applies.
// enum lists the allowed values for JSONSchema.
type Config struct {
	Node       Node          `yaml:"node" doc:"this node's identity and addresses"`
	Cluster    Cluster       `yaml:"cluster" doc:"cluster settings; use the same values on every node"`
	WAL        WAL           `yaml:"wal" doc:"the log on this node's disk"`
	DeadLetter DeadLetter    `yaml:"dead_letter" doc:"this node's dead-letter volume"`
	Emitters   Emitters      `yaml:"emitters" doc:"the secrets and addresses that channels may use on this node"`
	Plugins    Plugins       `yaml:"plugins" doc:"the programs that channels may run on this node (docs/guides/plugins.md)"`
	Backup     Backup        `yaml:"backup" doc:"backups from this node (docs/operate/backup.md)"`
	Offsets    Offsets       `yaml:"offsets" doc:"a copy of the source offsets in DynamoDB; the same on every node (docs/reference/offsets.md)"`
	Limits     Limits        `yaml:"limits" doc:"limits on HTTP requests, connections and memory"`
	Drain      spec.Duration `yaml:"drain" doc:"time allowed to finish accepted work after SIGTERM"`
	DrainDelay spec.Duration `yaml:"drain_delay" doc:"time after SIGTERM in which the node is not ready but still accepts requests; the drain follows"`
	Log        Log           `yaml:"log" doc:"logging to stderr"`
	Auth       Auth          `yaml:"auth" doc:"authentication and roles (docs/operate/access.md)"`
	Console    Console       `yaml:"console" doc:"the pages for browsers (docs/operate/console.md)"`
	TLS        TLS           `yaml:"tls" doc:"encryption; changed files are reloaded (docs/operate/tls.md)"`

	origins map[string]origin // the origin of each explicit value; nil in a Config built by hand
	unknown []string          // PENSTOCK_ variables that match no setting
	empty   []string          // PENSTOCK_ variables that were ignored because they are empty
}

// Node holds the node's identity and addresses. Addresses are host:port.
type Node struct {
	ID      string `yaml:"id" sample:"n1" doc:"unique in the cluster; without TLS, a node that lost its disk needs a new id"`
	DataDir string `yaml:"data_dir" sample:"/var/lib/penstock" doc:"directory for all of this node's state"`

	HTTP   string `yaml:"http" doc:"ingest and administration"`
	Raft   string `yaml:"raft" doc:"the log between the nodes"`
	Gossip string `yaml:"gossip" doc:"how nodes find one another"`
	Debug  string `yaml:"debug" doc:"profiles for admins, loopback only; \"\" is off"`
	SQS    string `yaml:"sqs" sample:"# 127.0.0.1:7075" doc:"queues for workers, in the protocol of SQS; off unless set; tls.http and limits apply to it too"`
	SQSURL string `yaml:"sqs_url" sample:"# https://queues.example" doc:"begins the URLs of queues; default: the scheme and host of each request"`

	// Advertise is the Raft address that the other nodes dial. It defaults to Raft if that names one host. AdvertiseGossip
	// and AdvertiseHTTP default to its host, with the ports of Gossip and HTTP.
	Advertise       string `yaml:"advertise" sample:"# n1.example:7071" doc:"Raft address that other nodes dial; required if raft listens on all interfaces"`
	AdvertiseGossip string `yaml:"advertise_gossip" sample:"# n1.example:7072" doc:"default: the host of advertise, the port of gossip"`
	AdvertiseHTTP   string `yaml:"advertise_http" sample:"# n1.example:7070" doc:"default: the host of advertise, the port of http"`

	// InsecurePlaintext lets a port listen beyond loopback without requiring TLS.
	InsecurePlaintext bool `yaml:"insecure_plaintext" sample:"# true" doc:"allows ports beyond loopback that do not require TLS"`
}

// Cluster holds the settings that all nodes of a cluster must share.
type Cluster struct {
	Name  string   `yaml:"name" sample:"prod" doc:"nodes with a different cluster name are rejected"`
	Seeds []string `yaml:"seeds" sample:"127.0.0.1:7072, 127.0.0.1:7082, 127.0.0.1:7092" doc:"gossip addresses of the initial nodes; may include this node"`

	// GossipKeys authenticate nodes on the Raft and gossip ports, and encrypt gossip. A node uses the first
	// key and accepts all of them. Each is a reference, ${file:PATH} or ${env:NAME}, to 16, 24 or 32 random
	// bytes in base64.
	GossipKeys []string `yaml:"gossip_keys" reload:"true" sample:"${file:/etc/penstock/tls/gossip.key}" doc:"shared keys that authenticate nodes (penstock cluster keygen); the first is used, all are accepted"`

	// Heartbeat is also the shortest election round, and the time after which a leader without a majority steps down.
	Heartbeat     spec.Duration `yaml:"heartbeat" doc:"a follower starts an election after this long without a leader, and a leader steps down after this long without a majority; both can take longer on slow disks"`
	SnapshotBytes spec.Size     `yaml:"snapshot_bytes" doc:"take a snapshot each time the log grows by this much on disk"`
	// TrailingEntries matters only when snapshots follow each other quickly. Usually more entries are kept,
	// because the log is truncated only up to the older of two snapshots.
	TrailingEntries int `yaml:"trailing_entries" doc:"log entries kept behind a snapshot for followers that lag"`

	// ReplaceLost applies only if tls.raft and tls.gossip are require.
	ReplaceLost     Delay `yaml:"replace_lost" doc:"with TLS, a node that lost its disk gets its vote back after this long; off waits for penstock cluster replace"`
	MaxFeatureLevel int   `yaml:"max_feature_level" doc:"keeps the cluster's feature level from rising above this, so that you can undo an upgrade; 0 for no limit"`
}

// The values of wal.storage.
const (
	StorageClustered = "clustered" // Raft between the voters of the cluster
	StorageDisk      = "disk"      // a cluster of one: this disk is the only copy
	StorageS3        = "s3"        // a cluster of one whose log is in a bucket: this disk is a cache
)

// WAL is the log on this node's disk.
type WAL struct {
	Storage      string        `yaml:"storage" enum:"clustered disk s3" doc:"clustered | disk (a cluster of one, no seeds) | s3 (docs/reference/bucket.md)"`
	MaxBytes     spec.Size     `yaml:"max_bytes" doc:"new events are rejected when the log reaches this size; 0 is 60% of the disk"`
	MaxAge       spec.Duration `yaml:"max_age" doc:"a payload that nothing needs leaves this node's files within this time; it caps retention.keep"`
	SegmentBytes spec.Size     `yaml:"segment_bytes" doc:"size of one log file"`
	Scrub        spec.Duration `yaml:"scrub" doc:"how often to check the log and snapshots for corruption; 0s disables the check"`
	S3           S3            `yaml:"s3" doc:"the bucket for storage: s3"`
}

// DeadLetter is this node's dead-letter volume.
type DeadLetter struct {
	Directory string        `yaml:"directory" sample:"# /var/lib/penstock-dlq" doc:"default: dlq under node.data_dir"`
	MaxFiles  int           `yaml:"max_files" doc:"maximum number of files"`
	MaxBytes  spec.Size     `yaml:"max_bytes" doc:"maximum total size; 0 is 20% of the disk, at most 5GiB"`
	MaxOpen   int           `yaml:"max_open" doc:"maximum number of open dead letters in the cluster; each takes up to 1KiB of memory on every node"`
	MaxAge    spec.Duration `yaml:"max_age" doc:"age of a dead letter at which an alert fires; nothing is deleted; 0s means no alert"`
	Scan      spec.Duration `yaml:"scan" doc:"interval between scheduled replays"`
}

// Limits holds the limits on HTTP requests and connections.
type Limits struct {
	EventBytes spec.Size `yaml:"event_bytes" reload:"true" doc:"maximum size of one event, except from an inbound webhook"`
	BodyBytes  spec.Size `yaml:"body_bytes" reload:"true" doc:"maximum size of a request body after decompression"`
	Events     int       `yaml:"events" reload:"true" doc:"maximum number of events in one request"`
	Depth      int       `yaml:"depth" reload:"true" doc:"maximum nesting depth of JSON"`

	InFlight      int           `yaml:"in_flight" reload:"true" doc:"maximum number of concurrent ingest requests"`
	InFlightBytes spec.Size     `yaml:"in_flight_bytes" reload:"true" doc:"maximum total size of requests waiting to be committed"`
	Request       spec.Duration `yaml:"request" reload:"true" doc:"deadline for an ingest request, including reading its body"`

	HeaderBytes spec.Size     `yaml:"header_bytes" doc:"maximum size of a request's headers"`
	Header      spec.Duration `yaml:"header" doc:"deadline for reading a request's headers"`

	Idle                  spec.Duration `yaml:"idle" doc:"idle connections are closed after this long"`
	ConnectionAge         spec.Duration `yaml:"connection_age" doc:"a connection ends with its first response after this long, so that clients follow DNS"`
	Connections           int           `yaml:"connections" reload:"true" doc:"maximum number of open connections"`
	ConnectionsPerAddress int           `yaml:"connections_per_address" reload:"true" doc:"maximum connections from one address; raise it behind a proxy"`

	DeliveryMemory spec.Size `yaml:"delivery_memory" doc:"memory that all emitters of this node share for waiting events and running attempts; 0 means a seventh of the node's memory, from 16MiB to 512MiB"`

	AuditWindow spec.Duration `yaml:"audit_window" doc:"audit records stay at least this long; actions that would displace them get 429" reload:"true"`
}

// Log configures logging to stderr.
type Log struct {
	Level  string `yaml:"level" enum:"debug info warn error" reload:"true" doc:"debug | info | warn | error"`
	Format string `yaml:"format" enum:"json text" doc:"json | text"`
}

const (
	kib = spec.Size(1) << 10
	mib = spec.Size(1) << 20
	gib = spec.Size(1) << 30
)

// Default returns the default settings. Required settings are left empty: node.id, node.data_dir and, for a
// clustered node, cluster.seeds and cluster.gossip_keys.
func Default() Config {
	return Config{
		Node: Node{HTTP: "127.0.0.1:7070", Raft: "127.0.0.1:7071", Gossip: "127.0.0.1:7072"},
		Cluster: Cluster{
			Name:            "penstock",
			Heartbeat:       ms(1000),
			SnapshotBytes:   128 * mib,
			TrailingEntries: 16,
			ReplaceLost:     Delay(10 * time.Minute),
		},
		WAL: WAL{
			Storage:      StorageClustered,
			MaxAge:       spec.Duration(30 * 24 * time.Hour),
			SegmentBytes: 64 * mib,
			Scrub:        spec.Duration(24 * time.Hour),
			S3:           S3{Prefix: "penstock", Flush: ms(100)},
		},
		DeadLetter: DeadLetter{
			MaxFiles: 100,
			MaxOpen:  1_000_000,
			Scan:     ms(60_000),
		},
		Emitters: defaultEmitters(),
		Backup:   defaultBackup(),
		Limits: Limits{
			EventBytes:            mib,
			BodyBytes:             4 * mib,
			Events:                event.DefaultEvents,
			Depth:                 512,
			InFlight:              4096,
			InFlightBytes:         64 * mib,
			Request:               ms(10_000),
			HeaderBytes:           64 * kib,
			Header:                ms(5_000),
			Idle:                  ms(120_000),
			Connections:           4096,
			ConnectionsPerAddress: 1024,
			ConnectionAge:         ms(60_000),
			AuditWindow:           spec.Duration(24 * time.Hour),
		},
		Drain:   ms(30_000),
		Console: Console{Enabled: true},
		Log:     Log{Level: "info", Format: "json"},
	}
}

func ms(n int) spec.Duration { return spec.Duration(n) * spec.Duration(time.Millisecond) }

// Single reports whether this is a cluster of one (wal.storage: disk or s3).
func (c *Config) Single() bool { return c.WAL.Storage == StorageDisk || c.WAL.Storage == StorageS3 }

// RaftAdvertise is the Raft address the other nodes dial.
func (c *Config) RaftAdvertise() string {
	if c.Node.Advertise != "" {
		return c.Node.Advertise
	}
	return c.Node.Raft
}

// GossipAdvertise is the gossip address that other nodes dial and list in their seeds.
func (c *Config) GossipAdvertise() string { return c.advertise(c.Node.AdvertiseGossip, c.Node.Gossip) }

// HTTPAdvertise is the HTTP address the other nodes forward to and the cluster's status shows.
func (c *Config) HTTPAdvertise() string { return c.advertise(c.Node.AdvertiseHTTP, c.Node.HTTP) }

// advertise returns the explicit address if there is one, or else the bound address. If that covers all
// interfaces, its host is replaced by the advertised Raft host.
func (c *Config) advertise(explicit, bound string) string {
	if explicit != "" {
		return explicit
	}

	host, port, err := splitAddress(bound)
	if err != nil || !unspecified(host) {
		return bound
	}

	advertised, _, err := splitAddress(c.RaftAdvertise())
	if err != nil {
		return bound
	}
	return joinAddress(advertised, port)
}

// DeadLetterDirectory is dead_letter.directory, or dlq under the data directory.
func (c *Config) DeadLetterDirectory() string {
	if c.DeadLetter.Directory != "" {
		return c.DeadLetter.Directory
	}
	return filepath.Join(c.Node.DataDir, "dlq")
}

package config

import (
	"net/url"
	"regexp"
	"strings"
	"time"

	"penstock/internal/spec"
)

// S3 names the bucket for wal.storage: s3. Credentials come from the AWS SDK's default chain.
type S3 struct {
	Bucket   string        `yaml:"bucket" sample:"# my-events" doc:"an existing bucket in one region"`
	Prefix   string        `yaml:"prefix" sample:"# penstock" doc:"all objects of this log lie under it"`
	Region   string        `yaml:"region" sample:"# eu-west-1" doc:"default: from the AWS configuration"`
	Endpoint string        `yaml:"endpoint" sample:"# https://s3.example" doc:"for stores other than Amazon S3"`
	Flush    spec.Duration `yaml:"flush" sample:"# 100ms" doc:"least time between two log objects; shorter is faster and costs more"`
}

// activeID is the name of the only member with wal.storage: s3. It passes from process to process with the log.
const activeID = "active"

// MemberID is the name under which this node votes and owns emitters.
func (c *Config) MemberID() string {
	if c.WAL.Storage == StorageS3 {
		return activeID
	}
	return c.Node.ID
}

var (
	bucketPattern = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$`)
	prefixPattern = regexp.MustCompile(`^\w[\w.-]*(/\w[\w.-]*)*$`)
)

func (k *checker) s3() {
	s := k.WAL.S3
	if k.WAL.Storage != StorageS3 {
		if s.Bucket != "" {
			k.bad("wal.s3.bucket", s.Bucket, "needs wal.storage: s3; with "+k.WAL.Storage+", nothing is written to a bucket")
		}
		return
	}

	k.bucket("wal.s3", s.Bucket, s.Prefix, s.Endpoint)
	k.span("wal.s3.flush", s.Flush, 10*time.Millisecond, time.Second)
	if len(k.Cluster.Seeds)+len(k.Cluster.GossipKeys) > 0 {
		k.bad("wal.storage", StorageS3, "remove cluster.seeds and cluster.gossip_keys, because the active node and the standby talk only to the bucket")
	}
}

// bucket checks the keys of a section that names a place in a bucket.
func (k *checker) bucket(section, bucket, prefix, endpoint string) {
	if !bucketPattern.MatchString(bucket) || strings.HasSuffix(bucket, ".mrap") {
		k.bad(section+".bucket", bucket, "want the name of one bucket, not a URL, an ARN or a multi-region access point")
	}
	if !prefixPattern.MatchString(prefix) || len(prefix) > 512 {
		k.bad(section+".prefix", prefix, "want up to 512 of A-Z a-z 0-9 . _ - with single slashes in between")
	}
	if endpoint != "" {
		k.endpoint(section+".endpoint", endpoint)
	}
}

func (k *checker) endpoint(key, endpoint string) {
	switch u, err := url.Parse(endpoint); {
	case strings.Contains(endpoint, "@"):
		k.errs = append(k.errs, &Fault{
			Where:   k.origins[key].where,
			Key:     key,
			Value:   "(hidden)",
			Allowed: "want a URL without credentials",
		})
	case err != nil || u.Host == "" || (u.Scheme != "https" && u.Scheme != "http"):
		k.bad(key, endpoint, "want a URL such as https://host.example")
	case u.Scheme == "http" && !loopback(u.Hostname()) && !k.Node.InsecurePlaintext:
		k.bad(key, endpoint, "want https, or set node.insecure_plaintext: true to send data unencrypted")
	}
}

// Package bucketlog connects a node to a log in a bucket (wal.storage: s3, docs/reference/bucket.md).
//
// The local log and state are a cache. On a standby, Cache fills them from the bucket. On the active node, Log sends
// each new entry to the bucket and tells the cluster when it is durable, and Collection keeps the bucket small.
// The rules that keep two processes from both writing are in package bucket.
package bucketlog

package storage

import (
	"context"

	"penstock/node/config"
	"penstock/wal/bucket"
	"penstock/wal/bucket/s3"
)

// OpenBackupBucket opens the store that backup.s3 names. It sends no request to it. Unless it fails, the caller must call
// closeStore.
func OpenBackupBucket(ctx context.Context, cfg config.Config, host Host) (store bucket.Store, closeStore func(), err error) {
	if host.BackupBucket != nil {
		return host.BackupBucket, func() {}, nil
	}

	c := cfg.Backup.S3
	opened, err := s3.Open(ctx, s3.Config{Bucket: c.Bucket, Prefix: c.Prefix, Region: c.Region, Endpoint: c.Endpoint})
	if err != nil {
		return nil, nil, err
	}
	return opened, opened.Close, nil
}

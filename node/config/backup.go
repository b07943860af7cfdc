package config

import (
	"errors"
	"strings"
	"time"

	"penstock/internal/smallfile"
	"penstock/internal/spec"
	"penstock/node/storage/backup/encryption"
)

// Backup configures the continuous backup, and limits all of this node's backups.
type Backup struct {
	S3             BackupS3      `yaml:"s3" doc:"a bucket for a continuous backup; give all nodes the same"`
	LogEvery       spec.Duration `yaml:"log_every" doc:"interval between uploads of the log to backup.s3"`
	Every          spec.Duration `yaml:"every" doc:"interval between full backups in backup.s3; without a bucket, how often you intend to run penstock backup"`
	Keep           int           `yaml:"keep" doc:"number of full backups to keep in backup.s3; the bucket holds every event for keep times every, whatever retention.keep says"`
	EncryptTo      []string      `yaml:"encrypt_to" sample:"# age1..." doc:"public keys of age; the node encrypts its backups so that the private key of any one reads them"`
	Timeout        spec.Duration `yaml:"timeout" doc:"any backup is aborted after this long"`
	BytesPerSecond spec.Size     `yaml:"bytes_per_second" doc:"maximum rate of any backup"`
	Warn           bool          `yaml:"warn" doc:"a finding if the cluster has no backup, or none of the last two intervals; false on any node switches it off"`
}

// BackupS3 names the bucket of the continuous backup. Credentials come from the AWS SDK's default chain.
type BackupS3 struct {
	Bucket   string `yaml:"bucket" sample:"# my-backups" doc:"an existing bucket; without it there is no continuous backup"`
	Prefix   string `yaml:"prefix" sample:"# backups" doc:"all objects of the backup lie under it"`
	Region   string `yaml:"region" sample:"# eu-west-1" doc:"default: from the AWS configuration"`
	Endpoint string `yaml:"endpoint" sample:"# https://s3.example" doc:"for stores other than Amazon S3"`
}

func defaultBackup() Backup {
	return Backup{
		S3:             BackupS3{Prefix: "backups"},
		LogEvery:       spec.Duration(10 * time.Second),
		Every:          spec.Duration(6 * time.Hour),
		Keep:           8,
		Timeout:        spec.Duration(time.Hour),
		BytesPerSecond: 64 * mib,
		Warn:           true,
	}
}

// Recipients returns the keys of EncryptTo. It fails only if Validate does.
func (b Backup) Recipients() (encryption.Recipients, error) {
	return encryption.ParseRecipients(b.EncryptTo)
}

func (k *checker) backup() {
	b := k.Backup
	k.span("backup.every", b.Every, time.Second, 365*24*time.Hour)
	k.span("backup.log_every", b.LogEvery, 100*time.Millisecond, 5*time.Minute)
	k.backupS3()
	k.number("backup.keep", b.Keep, 1, 10_000)
	k.span("backup.timeout", b.Timeout, time.Second, 24*time.Hour)
	k.size("backup.bytes_per_second", b.BytesPerSecond, 64*kib, 1024*gib)

	if _, err := b.Recipients(); err != nil {
		k.errs = append(k.errs, &Fault{
			Where:   k.origins["backup.encrypt_to"].where,
			Key:     "backup.encrypt_to",
			Value:   "(hidden)",
			Allowed: err.Error(),
		})
	}
}

func (k *checker) backupS3() {
	s, log := k.Backup.S3, k.WAL.S3
	if s.Bucket == "" {
		return
	}

	k.bucket("backup.s3", s.Bucket, s.Prefix, s.Endpoint)
	nested := strings.HasPrefix(s.Prefix+"/", log.Prefix+"/") || strings.HasPrefix(log.Prefix+"/", s.Prefix+"/")
	if s.Bucket == log.Bucket && s.Endpoint == log.Endpoint && nested {
		k.bad("backup.s3.prefix", s.Prefix, "want another bucket than wal.s3.bucket, or a prefix that is neither inside nor around wal.s3.prefix")
	}
}

// LoadBackup is Load for a command that only reads the backup bucket. It validates only backup.s3, so that the command also
// runs on a machine that is not a node.
func LoadBackup(path string, environ []string, overrides map[string]string) (Config, error) {
	c, err := read(smallfile.ReadOnce, path, environ, overrides)
	if err != nil {
		return Config{}, err
	}

	k := &checker{Config: &c}
	k.backupS3()
	return c, errors.Join(k.errs...)
}

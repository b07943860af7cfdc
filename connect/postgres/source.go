package postgres

import (
	"context"
	"errors"
	"net/url"
	"regexp"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"penstock/connect/internal/config"
	"penstock/plugin"
)

// sourceConfig has either Publication and Slot, or Outbox.
type sourceConfig struct {
	connection
	Publication string          `json:"publication"`
	Slot        string          `json:"slot"`
	Snapshot    bool            `json:"snapshot"`
	Heartbeat   config.Duration `json:"heartbeat"`
	Outbox      tableName       `json:"outbox"`
	Poll        config.Duration `json:"poll"`
}

// slotName matches the slot names that PostgreSQL accepts.
var slotName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

func readSourceConfig(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Heartbeat: config.Duration(10 * time.Second), Poll: config.Duration(100 * time.Millisecond)}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if err := c.connection.validate(); err != nil {
		return c, err
	}

	switch {
	case c.Outbox != "" && c.Snapshot:
		return c, errors.New("snapshot needs a publication: an outbox always begins with the rows that exist")
	case c.Outbox != "" && c.Publication == "" && c.Slot == "":
		return c, c.Outbox.validate("outbox")
	case c.Outbox != "" || c.Publication == "":
		return c, errors.New("set either publication and slot, or outbox")
	case !slotName.MatchString(c.Slot):
		return c, errors.New("slot must have 1 to 63 of a-z, 0-9 and _")
	}
	return c, nil
}

// Source implements plugin.SourceConnector.
type Source struct{}

// Describe validates the configuration.
func (Source) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := readSourceConfig(in)
	return &plugin.Description{}, err
}

// Check names the missing settings and privileges, each with its remedy.
func (Source) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := readSourceConfig(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("config", err)}
	}

	steps := c.steps()
	if c.Snapshot {
		steps = append(steps, step{"snapshot", unfitForSnapshot, []any{c.Publication, 0}})
	}
	var risks []step
	if c.Outbox == "" {
		risks = append(risks, step{"standbys", unawaitedStandby, nil})
	}

	findings := c.check(ctx, steps, risks...)
	if c.Outbox == "" && findings[0].Ok {
		findings = append(findings, c.checkReplication(ctx)...)
	}
	return findings
}

// Open resumes after the checkpoint. Without one it begins at the slot, or with all rows of the outbox.
func (Source) Open(ctx context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	c, err := readSourceConfig(req.Instance)
	if err != nil {
		return nil, err
	}
	from, err := decodeCheckpoint(req.Checkpoint)
	if err != nil {
		return nil, err
	}

	pool, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}

	var source plugin.Source
	if c.Outbox != "" {
		source, err = openOutbox(ctx, c, pool, from)
	} else {
		source, err = openReplication(ctx, c, pool, from, req)
	}
	if err != nil {
		pool.Close()
	}
	return source, classify(err)
}

// Cleanup drops the slot, which would otherwise make the server keep its WAL for ever.
func (Source) Cleanup(ctx context.Context, in *plugin.Instance) error {
	c, err := readSourceConfig(in)
	if err != nil || c.Slot == "" {
		return err
	}

	pool, err := c.connect(ctx)
	if err != nil {
		return err
	}
	defer pool.Close()
	return slot{pool, c.Slot}.drop(ctx)
}

// eventSource returns a CloudEvents source, which must be a URI reference.
func eventSource(parts ...string) string {
	return (&url.URL{Path: "/postgres/" + strings.Join(parts, "/")}).EscapedPath()
}

// collector gathers records within the limits of one Read.
type collector struct {
	limits  *plugin.ReadRequest
	records []*plugin.Record
	bytes   int
}

// add appends the record if it fits, and reports whether it did. The first record always fits.
func (c *collector) add(r *plugin.Record) bool {
	bytes := c.bytes + proto.Size(r)
	if len(c.records) > 0 && (len(c.records) >= int(c.limits.MaxRecords) || bytes > int(c.limits.MaxBytes)) {
		return false
	}

	c.records = append(c.records, r)
	c.bytes = bytes
	return true
}

func maxWait(req *plugin.ReadRequest) time.Duration {
	return time.Duration(req.MaxWaitMs) * time.Millisecond
}

package spec

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"penstock/internal/humanize"
)

// The limits of a spec; docs/reference/channels.md lists them.
const (
	MaxNameBytes   = 63
	MaxEmitters    = 64
	MaxConcurrency = 1024
	MaxTypes       = 1000

	// MaxBatchEvents is the largest batch. A batch must fit into the window of deliveries that the state
	// machine tracks individually.
	MaxBatchEvents = 65_536

	maxText       = 4096 // bytes of a source, type, URL or directory, as of an event's attribute
	maxKeep       = Duration(10 * 365 * 24 * time.Hour)
	minUnresolved = Size(1 << 20)
	maxRetryTime  = Duration(365 * 24 * time.Hour)
	maxAttempts   = 1_000_000
)

// connectors are easily mistaken for emitter kinds, so they get a more specific error.
var connectors = []string{"s3", "kafka", "nats", "sqs", "postgres"}

// problems collects validation errors. Each names the field's path, its value and the allowed values.
type problems struct {
	list []error
	edit bool // the spec is an edit, so REDACTED is allowed
}

// maxListed and maxMessage limit the size of a validation error, because a spec can have a mistake every few bytes.
const (
	maxListed  = 100
	maxMessage = 2048
)

func (p *problems) add(path, format string, args ...any) {
	switch {
	case len(p.list) < maxListed:
		p.list = append(p.list, errors.New(humanize.Truncate(path, maxMessage)+": "+humanize.Truncate(fmt.Sprintf(format, args...), maxMessage)))
	case len(p.list) == maxListed:
		p.list = append(p.list, errors.New("and more"))
	}
}

func (p *problems) oneOf(path, value string, allowed ...string) {
	if !slices.Contains(allowed, value) {
		p.add(path, "%q is not one of %s", value, strings.Join(allowed, ", "))
	}
}

// text checks a free text that ends up in an event's attribute, a log line or a file name.
func (p *problems) text(path, value string) {
	switch {
	case value == "":
		p.add(path, "must not be empty")
	case len(value) > maxText:
		p.add(path, "%d bytes, more than %d", len(value), maxText)
	case !utf8.ValidString(value) || strings.ContainsFunc(value, func(r rune) bool { return r < 0x20 || (0x7F <= r && r <= 0x9F) }):
		p.add(path, "%q contains a control character or is not UTF-8", value)
	}
}

// NameRule describes the names that ValidName accepts.
var NameRule = fmt.Sprintf("1 to %d of a-z, 0-9, '.', '_', '-', starting with a letter or digit", MaxNameBytes)

// ValidName reports whether s can name a channel or an emitter: [a-z0-9][a-z0-9._-]{0,62}. Such a name is safe in a path, a
// URL and a metric label.
func ValidName(s string) bool {
	for i := 0; i < len(s); i++ {
		c := s[i]
		alphanumeric := ('a' <= c && c <= 'z') || ('0' <= c && c <= '9')
		innerPunctuation := i > 0 && (c == '.' || c == '_' || c == '-')
		if !alphanumeric && !innerPunctuation {
			return false
		}
	}
	return s != "" && len(s) <= MaxNameBytes
}

func (p *problems) name(path, value string) {
	if ValidName(value) {
		return
	}

	if len(value) > MaxNameBytes {
		value = strings.ToValidUTF8(value[:MaxNameBytes], "") + "..."
	}
	p.add(path, "%q is not a valid name; want %s", value, NameRule)
}

// Validate reports the invalid fields, one per line. It does not change c, so call ApplyDefaults first.
func (c *Channel) Validate() error { return c.validate(&problems{}) }

func (c *Channel) validate(p *problems) error {
	p.name("name", c.Name)
	if c.Semantics == "" {
		p.add("semantics", "is required and has no default; add the line `semantics: at-least-once` to the channel (or use at-most-once or exactly-once)")
	} else {
		checkKey(p, "semantics", c, &c.Semantics)
	}

	if c.Order == "" {
		p.add("order", "is required and has no default; add the line `order: none` to the channel (or use key or total to keep events in order)")
	} else {
		checkKey(p, "order", c, &c.Order)
	}
	checkKey(p, "on_key_failure", c, &c.OnKeyFailure)
	checkKey(p, "on_invalid", c, &c.OnInvalid)

	p.text("source", c.Source)
	p.text("type", c.Type)
	p.types("types", c.Types)
	c.validateSchemas(p)

	p.pointers("id_from", c.IDFrom)
	p.optionalPointer("type_from", c.TypeFrom)
	p.optionalPointer("split", c.Split)
	c.validateKey(p)
	c.validateInbound(p)

	checkKey(p, "dedup.window", &c.Dedup, &c.Dedup.Window)
	checkKey(p, "dedup.max_keys", &c.Dedup, &c.Dedup.MaxKeys)
	checkKey(p, "dedup.on_full", &c.Dedup, &c.Dedup.OnFull)

	checkKey(p, "retention.keep", &c.Retention, &c.Retention.Keep)
	if c.SilentAfter != 0 {
		checkKey(p, "silent_after", c, &c.SilentAfter)
	}
	checkKey(p, "accept_warnings", c, &c.AcceptWarnings)
	if c.Retention.MaxUnresolved != 0 && c.Retention.MaxUnresolved < minUnresolved {
		p.add("retention.max_unresolved", "%v is not at least %v", c.Retention.MaxUnresolved, minUnresolved)
	}

	c.validateSources(p)
	c.validateEmitters(p)
	c.validateQueues(p)
	c.validateDelays(p)
	c.validateExactlyOnce(p)
	return errors.Join(p.list...)
}

func (c *Channel) validateEmitters(p *problems) {
	if len(c.Emitters) > MaxEmitters {
		p.add("emitters", "%d, more than %d", len(c.Emitters), MaxEmitters)
	}

	seen := map[string]bool{}
	for i := range c.Emitters {
		e := &c.Emitters[i]
		path := "emitters[" + strconv.Itoa(i) + "]"
		if ValidName(e.Name) {
			path = "emitters[" + e.Name + "]"
			if seen[e.Name] {
				p.add(path+".name", "is already used by another emitter of this channel")
			}
			seen[e.Name] = true
		}

		e.validate(p, path)
		if c.Order == OrderTotal && e.Concurrency > 1 {
			p.add(path+".concurrency", "%d, but total order is delivered one at a time; leave it out or use 1", e.Concurrency)
		}
	}
}

func (p *problems) types(list string, types []string) {
	if len(types) > MaxTypes {
		p.add(list, "%d, more than %d", len(types), MaxTypes)
	}

	seen := map[string]bool{}
	for i, t := range types {
		path := list + "[" + strconv.Itoa(i) + "]"
		p.text(path, t)
		if seen[t] {
			p.add(path, "%q is listed twice", t)
		}
		seen[t] = true
	}
}

// validateExactlyOnce checks that every duplicate can be recognised: by each destination, and by Penstock for the
// whole dedup window. That window is about producers, so it does not depend on the emitters' retries.
func (c *Channel) validateExactlyOnce(p *problems) {
	if c.Semantics != ExactlyOnce {
		return
	}

	if c.Dedup.OnFull == OnFullShorten {
		p.add("dedup.on_full", "shorten would silently break exactly-once when the window is full; use reject")
	}
	for i := range c.Emitters {
		e := &c.Emitters[i]
		path := "emitters[" + e.Name + "]"
		if e.IdempotentBy == ByNone {
			p.add(path+".idempotent_by", "none, but exactly-once needs a destination that recognises a duplicate by event-id or compaction-id")
		}
	}
}

package deadletter

import (
	"context"
	"hash/maphash"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/loop"
	"penstock/internal/untrusted"
	"penstock/node/storage/logread"
)

// Catalog knows the things about failed events that the replicated state lacks: their types and order keys, which are
// in the log, and examples of the destinations' responses, which are in their owners' volumes.
//
// It reads them on demand, and caches them, so a selection by type or key that runs out of time gets further when it is repeated.
// A Catalog is safe for concurrent use.
type Catalog struct {
	deps     CatalogDeps
	wanted   chan fsm.FailedDelivery // letters whose response is wanted as an example
	examples *lru.Cache[exampleKey, example]
	fetched  loop.Signal  // fires when wanted has been emptied
	seed     maphash.Seed // of hashKey

	mu    sync.Mutex
	keys  map[blockKey]keyBlock        // filled only by selections with a key
	types map[blockKey]block           // under 100 bytes for each open dead letter
	names []string                     // names[0] is "", for a type that is unread, too long or one too many
	index map[uint64]map[string]uint16 // by channel, so that one with many types does not crowd out the others
}

// CatalogDeps are the parts that a Catalog works with. All are required.
type CatalogDeps struct {
	Machine *fsm.Machine
	Reader  *logread.Reader
	Cores   *cores.Cores
	// Attempts is Service.Attempts.
	Attempts func(context.Context, fsm.FailedDelivery) []Attempt
	// Violation says why an event was accepted as poison, or is "". It may quote the event.
	Violation func(context.Context, fsm.ChannelInfo, event.Event) string
}

// block holds the types of consecutive events, because a map entry for each event would dominate the time of a count. A
// value is an index into names.
type block [blockEvents]uint16

// keyBlock holds the hashes of the order keys of consecutive events.
type keyBlock struct {
	hashes      [blockEvents]uint64
	specVersion uint64 // An invalid event gets its key from the channel's spec, so a change makes the hashes obsolete.
}

const blockEvents = 16

type blockKey struct{ channelIndex, number uint64 }

func placeOf(channelIndex, seq uint64) (blockKey, uint64) {
	return blockKey{channelIndex, seq / blockEvents}, seq % blockEvents
}

type exampleKey struct {
	delivery.EmitterRef
	fingerprint delivery.Fingerprint
	state       string
}

type example struct {
	response untrusted.Text
	at       time.Time
}

const (
	maxTypes    = 256 // of a channel
	maxNames    = 16_384
	maxExamples = 2048

	// exampleAge is the age at which an example is fetched again, so that frequent requests never find it expired.
	exampleAge = 30 * time.Second

	// exampleLifetime is the age after which a response is no longer shown. It may quote an erased event, and an operator can
	// find only the responses that the owner still has. Together with the cache of the status, this stays within the minute of P14.
	exampleLifetime = 45 * time.Second
)

// NewCatalog returns an empty Catalog.
func NewCatalog(deps CatalogDeps) *Catalog {
	c := &Catalog{deps: deps, wanted: make(chan fsm.FailedDelivery, maxExampled), seed: maphash.MakeSeed()}
	c.keys = map[blockKey]keyBlock{}
	c.examples, _ = lru.New[exampleKey, example](maxExamples) // fails only for a size below 1
	c.types = map[blockKey]block{}
	c.names = []string{""}
	c.index = map[uint64]map[string]uint16{}
	return c
}

// known returns the cached type of an event, or "", and the hash of its key, or 0.
func (c *Catalog) known(channelIndex, specVersion, seq uint64) (eventType string, key uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	place, at := placeOf(channelIndex, seq)
	if b := c.keys[place]; b.specVersion == specVersion {
		key = b.hashes[at]
	}
	return c.names[c.types[place][at]], key
}

// rememberType caches the type of an event, unless it exceeds a limit.
func (c *Catalog) rememberType(channelIndex, seq uint64, eventType string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.index[channelIndex] == nil {
		c.index[channelIndex] = map[string]uint16{}
	}
	index := c.index[channelIndex]

	i, ok := index[eventType]
	fits := len(eventType) <= maxType && len(index) < maxTypes && len(c.names) < maxNames
	if !ok && eventType != "" && fits {
		// Copy the string, so that it does not keep the whole request in memory.
		eventType = strings.Clone(eventType)
		i = uint16(len(c.names))
		c.names = append(c.names, eventType)
		index[eventType] = i
	}

	place, at := placeOf(channelIndex, seq)
	b := c.types[place]
	b[at] = i
	c.types[place] = b
}

// rememberKey caches the hash of an event's order key.
func (c *Catalog) rememberKey(channelIndex, specVersion, seq uint64, key string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	place, at := placeOf(channelIndex, seq)
	b := c.keys[place]
	if b.specVersion != specVersion {
		b = keyBlock{specVersion: specVersion}
	}
	b.hashes[at] = c.hashKey(key)
	c.keys[place] = b
}

// forgetResolved bounds the memory. Once most remembered events are resolved, it forgets all, and they are read again.
func (c *Catalog) forgetResolved() {
	open := 0
	for _, e := range c.deps.Machine.Emitters() {
		_, parked := c.deps.Machine.Parked(e.EmitterRef)
		open += int(e.Dead + e.Poison + parked)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if max(len(c.types), len(c.names)) > 2*open+maxTypes/2 {
		c.keys = map[blockKey]keyBlock{}
		c.types = map[blockKey]block{}
		c.names = []string{""}
		c.index = map[uint64]map[string]uint16{}
	}
}

func keyOf(d *fsm.FailedDelivery) exampleKey { return exampleKey{d.EmitterRef, d.Fingerprint, d.State} }

// exampleFor returns a response to d or to another letter of its group. ok is false while it is being fetched.
func (c *Catalog) exampleFor(d *fsm.FailedDelivery) (response untrusted.Text, ok bool) {
	x, ok := c.examples.Get(keyOf(d))

	if x.response.Len() > 0 && time.Since(x.at) > exampleLifetime {
		x, ok = example{}, false
	}

	if !ok || time.Since(x.at) > exampleAge {
		select {
		case c.wanted <- *d:
		default: // the next request asks again
		}
	}
	return x.response, ok
}

// Run caches the responses that exampleFor has asked for, until ctx ends. It checks the cache again first,
// because several requests may have asked for the same group. Whenever the queue is empty, it wakes the waiting
// requests.
func (c *Catalog) Run(ctx context.Context) {
	for {
		select {
		case d := <-c.wanted:
			if x, ok := c.examples.Peek(keyOf(&d)); !ok || time.Since(x.at) > exampleAge {
				c.examples.Add(keyOf(&d), example{c.responseTo(ctx, &d), time.Now()})
			}
			if len(c.wanted) == 0 {
				c.fetched.Fire()
			}
		case <-ctx.Done():
			return
		}
	}
}

// responseTo returns the response that d is grouped by, or else the reason why its event is invalid.
func (c *Catalog) responseTo(ctx context.Context, d *fsm.FailedDelivery) untrusted.Text {
	response := responseOf(d, c.deps.Machine.IDKey(d.ChannelIndex), c.deps.Attempts(ctx, *d))

	ch, ok := c.deps.Machine.ChannelByIndex(d.ChannelIndex)
	if !ok || d.State != fsm.StatePoison || response.Len() > 0 {
		return response
	}

	ctx = cores.Begin(ctx, c.deps.Cores, "node: examples of dead letters")
	defer cores.Leave(ctx)
	if e, err := Load(c.deps.Reader, d); err == nil && e.Invalid {
		return untrusted.Stored([]byte(c.deps.Violation(ctx, ch, e.Event)))
	}
	return response
}

package spec

import "time"

// The kinds of emitters.
const (
	KindWebhook = "webhook"
	KindFile    = "file"
	KindStdout  = "stdout"
	KindPlugin  = "plugin"
	KindQueue   = "queue"
)

// emitterKind has the defaults and rules of one kind. Its section in an emitter has the kind's name.
type emitterKind struct {
	name string

	// The defaults. Zero values stand for ByEventID and one event per batch.
	idempotentBy string
	batch        Batch
	// attempts, if set, is the whole budget: the kind then has no TTL and no scheduled replays.
	attempts int

	hasSection func(*Emitter) bool
	// preset, if set, creates the section with its defaults.
	preset func(*Emitter)
	// needs names the required key of the section, or is "" if the section may be left out.
	needs string

	// validate checks the section. path is that of the emitter.
	validate func(e *Emitter, p *problems, path string)
}

var emitterKinds = []emitterKind{
	{
		name:       KindWebhook,
		needs:      "url",
		hasSection: func(e *Emitter) bool { return e.Webhook != nil },
		preset:     func(e *Emitter) { e.Webhook = &Webhook{Timeout: defaultTimeout} },
		validate:   (*Emitter).validateWebhook,
	},
	{
		name:         KindFile,
		idempotentBy: ByBatchID,
		batch: Batch{
			Events: 10_000,
			Bytes:  defaultBatchBytes,
			Linger: Duration(time.Second),
		},
		hasSection: func(e *Emitter) bool { return e.File != nil },
		preset:     func(e *Emitter) { e.File = &File{Directory: defaultDirectory} },
		validate:   (*Emitter).validateFile,
	},
	{
		name:         KindStdout,
		idempotentBy: ByNone,
		hasSection:   func(e *Emitter) bool { return e.Stdout != nil },
		preset:       func(e *Emitter) { e.Stdout = &Stdout{} },
		validate:     (*Emitter).validateStdout,
	},
	{
		name:       KindPlugin,
		batch:      Batch{Events: 1000, Bytes: defaultBatchBytes, Linger: Duration(100 * time.Millisecond)},
		needs:      "name",
		hasSection: func(e *Emitter) bool { return e.Plugin != nil },
		validate:   func(e *Emitter, p *problems, path string) { e.Plugin.validate(p, path+".plugin") },
	},
	{
		name:       KindQueue,
		attempts:   defaultReceives,
		hasSection: func(e *Emitter) bool { return e.Queue != nil },
		preset:     func(e *Emitter) { e.Queue = &Queue{Lease: defaultLease} },
		validate:   (*Emitter).validateQueue,
	},
}

// kindNamed returns the kind with that name, or the zero value if there is none.
func kindNamed(name string) emitterKind {
	for _, k := range emitterKinds {
		if k.name == name {
			return k
		}
	}
	return emitterKind{}
}

func kindNames() (names []string) {
	for _, k := range emitterKinds {
		names = append(names, k.name)
	}
	return names
}

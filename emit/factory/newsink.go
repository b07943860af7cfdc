package factory

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"penstock/emit"
	"penstock/emit/file"
	"penstock/emit/sink"
	"penstock/emit/stdout"
	"penstock/emit/webhook"
	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/limit/semaphore"
	"penstock/internal/spec"
	"penstock/internal/vfs"
	"penstock/internal/vnet"
)

// Deps holds the node's resources and settings for sinks.
type Deps struct {
	// DataDir is the base of a file emitter's relative directory.
	DataDir string
	// DataDirIsCache means that DataDir may be lost at any time, so file emitters must stay out of it.
	DataDirIsCache bool
	// OwnDirs are the node's own directories, wherever they are mounted. File emitters must stay out of them.
	OwnDirs []string
	// FileDirs, unless empty, are the only places outside DataDir where file emitters may write.
	FileDirs []string

	NodeID string
	// Secrets is required for webhooks whose spec has references.
	Secrets webhook.Secrets
	// DenyPrivate turns deny_private on for every webhook.
	DenyPrivate bool
	// AWSNodeRole lets webhooks sign with the node's own AWS credentials.
	AWSNodeRole bool

	// Proxy is the outbound proxy for webhooks; nil means none.
	Proxy *webhook.Proxy

	// Scan is the interval of scheduled replays, a part of the retry window.
	Scan time.Duration
	// FS is the file system of file emitters; nil means the real one.
	FS vfs.FS
	// AcceptedAt, if set, dates the lines of file emitters.
	AcceptedAt file.AcceptedAt
	// MarkOf returns the mark of a channel's event, which orders those lines. AcceptedAt requires it.
	MarkOf func(channelIndex, seq uint64) uint64

	// Network is the network that webhooks use; nil means the real one.
	Network vnet.Network
	// Stdout is required for stdout emitters.
	Stdout io.Writer

	// AtMostOnce means that the sender's channel gives up the events of a failed attempt.
	AtMostOnce bool
	// InboundHeaders, if set, returns the inbound.headers of a channel.
	InboundHeaders func(channelIndex uint64) []string

	// Plugins and Sender are required for plugin emitters.
	Plugins PluginSinks
	Sender  Sender
	// Queue returns the sink through which replays reach a queue of the sender's channel.
	Queue func(e spec.Emitter, sender Sender) sink.Sink
	// Postponer, if set, takes the replays of events that are not due.
	Postponer Postponer

	// Calendar returns the present calendar, for due times. nil means that calendar times are equal to stamps.
	Calendar func() calendar.Calendar
	// IDKey returns the key of a channel. It is required for emitters that hash order keys.
	IDKey func(channelIndex uint64) event.IDKey

	// TransformTurns, if set, limits each channel to one core for its transforms and webhook.classify expressions. The
	// semaphore's owners are channels.
	TransformTurns *semaphore.Fair
	// Trace, if set, wraps each new sink, so that its attempts get spans.
	Trace func(s sink.Sink, sender Sender, emitter string) sink.Sink
	// Panics, if set, makes a panic in a webhook, file, stdout or plugin sink fail only its attempt.
	Panics *Panics

	forTest bool // set by Try
}

// PluginSinks opens the sinks of plugin emitters.
type PluginSinks interface {
	Open(e spec.Emitter, sender Sender) (sink.Sink, error)
}

// Sender is the emitter whose deliveries go to a sink, with its owner's epoch.
type Sender struct {
	delivery.EmitterRef
	Epoch uint64
}

// For returns a copy of d with the sender.
func (d Deps) For(ref delivery.EmitterRef, epoch uint64) Deps {
	d.Sender = Sender{ref, epoch}
	return d
}

// Expressions returns what the sender's expressions need, for an emit.Transformer or an emit.Timetable.
func (d Deps) Expressions() emit.ExpressionDeps {
	return emit.ExpressionDeps{Turns: d.TransformTurns, ChannelIndex: d.Sender.ChannelIndex, Calendar: d.Calendar, IDKey: d.IDKey}
}

// takeTurn waits until an expression of the sender's channel may use the CPU.
func (d Deps) takeTurn(ctx context.Context) (end func(), err error) {
	if d.TransformTurns == nil {
		return func() {}, nil
	}

	channel := strconv.FormatUint(d.Sender.ChannelIndex, 10)
	if err := d.TransformTurns.Acquire(ctx, channel); err != nil {
		return nil, err
	}
	return func() { d.TransformTurns.Release(channel) }, nil
}

// inboundHeaders returns the inbound.headers of the sender's channel, which can change while its sink is open.
func (d Deps) inboundHeaders() []string {
	if d.InboundHeaders == nil {
		return nil
	}
	return d.InboundHeaders(d.Sender.ChannelIndex)
}

// NewSink creates the sink for an emitter, behind its transform. It does not connect to a webhook's destination.
func NewSink(e spec.Emitter, deps Deps) (sink.Sink, error) {
	onPanic := deps.Panics.handlerFor(e)
	inner, err := sinkOfKind(e, deps, onPanic)
	if err != nil {
		return nil, err
	}

	// Recovery covers only the innermost sink, because postponing appends to the log.
	s := withRecovery(inner, onPanic)
	s = withPostponing(withTransform(s, &e, deps), &e, deps)
	if deps.Trace != nil {
		s = deps.Trace(s, deps.Sender, e.Name)
	}

	if holder, ok := inner.(sink.CredentialHolder); ok {
		return sinkWithCredentials{s, holder}, nil
	}
	return s, nil
}

// sinkWithCredentials exposes the credentials of the innermost sink, so that no wrapper has to pass the call on. Only
// webhooks hold credentials, and they join no batches.
type sinkWithCredentials struct {
	sink.Sink
	sink.CredentialHolder
}

func sinkOfKind(e spec.Emitter, deps Deps, onPanic sink.OnPanic) (sink.Sink, error) {
	switch {
	case e.Kind == spec.KindWebhook && e.Webhook != nil:
		w := *e.Webhook
		w.DenyPrivate = w.DenyPrivate || deps.DenyPrivate
		return webhook.New(webhook.Config{
			Webhook:        w,
			Network:        deps.Network,
			Proxy:          deps.Proxy,
			Concurrency:    e.Concurrency,
			BatchEvents:    e.Batch.Events,
			IdempotentBy:   e.IdempotentBy,
			TakeTurn:       deps.takeTurn,
			QuoteSuccess:   deps.forTest,
			Secrets:        deps.Secrets,
			RetryWindow:    e.RetryWindow(deps.Scan).Duration(),
			AWSNodeRole:    deps.AWSNodeRole,
			OnPanic:        onPanic,
			AtMostOnce:     deps.AtMostOnce,
			InboundHeaders: deps.inboundHeaders,
		})
	case e.Kind == spec.KindFile && e.File != nil:
		dir, err := deps.directoryOf(e)
		if err != nil {
			return nil, err
		}
		files, err := file.Open(cmp.Or[vfs.FS](deps.FS, vfs.OS), dir, deps.NodeID)
		if err != nil {
			return nil, err
		}
		files.AcceptedAt = deps.AcceptedAt
		files.MarkOf = func(seq uint64) uint64 { return deps.MarkOf(deps.Sender.ChannelIndex, seq) }
		return files, nil
	case e.Kind == spec.KindPlugin && e.Plugin != nil && deps.Plugins != nil:
		return deps.Plugins.Open(e, deps.Sender)
	case e.Kind == spec.KindQueue && deps.Queue != nil:
		return deps.Queue(e, deps.Sender), nil
	case e.Kind == spec.KindStdout && deps.Stdout != nil:
		return stdout.New(deps.Stdout, onPanic), nil
	}
	return nil, fmt.Errorf("emitter %q: kind %q is unknown or not configured", e.Name, e.Kind)
}

// directoryOf returns the directory of a file emitter, if it may write there.
func (d Deps) directoryOf(e spec.Emitter) (string, error) {
	dir := filepath.Clean(e.File.Directory)
	if !filepath.IsAbs(dir) {
		dir = filepath.Join(d.DataDir, dir)
	}
	if d.reserved(dir) {
		return "", fmt.Errorf("emitter %q: file.directory %q is reserved for the node's own files", e.Name, e.File.Directory)
	}
	return dir, d.CheckDirectory(e)
}

// InDataDir reports whether e is a file emitter whose files would be lost with the data directory.
func (d Deps) InDataDir(e spec.Emitter) bool {
	return e.File != nil && (!filepath.IsAbs(e.File.Directory) || within(d.DataDir, e.File.Directory))
}

// CheckDirectory rejects a file emitter whose directory does not suit this node's settings.
func (d Deps) CheckDirectory(e spec.Emitter) error {
	if e.File == nil {
		return nil
	}

	inData := d.InDataDir(e)
	allows := func(dir string) bool { return within(dir, e.File.Directory) }
	if !inData && len(d.FileDirs) > 0 && !slices.ContainsFunc(d.FileDirs, allows) {
		return fmt.Errorf("emitter %q: file.directory %q: want a path below one of the node's emitters.file_dirs", e.Name, e.File.Directory)
	}

	if !inData || !d.DataDirIsCache {
		return nil
	}
	return fmt.Errorf("emitter %q: file.directory %q: node.data_dir is only a cache with wal.storage: s3; want an absolute path on a volume that outlives the node",
		e.Name, e.File.Directory)
}

// reserved reports whether dir belongs to the node. Validation of the spec cannot decide this for absolute
// paths and symbolic links, because they differ from node to node.
func (d Deps) reserved(dir string) bool {
	if slices.ContainsFunc(d.OwnDirs, func(own string) bool { return within(own, dir) }) {
		return true
	}
	rel, err := filepath.Rel(realPath(d.DataDir), realPath(dir))
	return err == nil && spec.ReservedDirectory(rel)
}

// within reports whether path is dir or lies below it, with symbolic links resolved.
func within(dir, path string) bool {
	rel, err := filepath.Rel(realPath(dir), realPath(filepath.Clean(path)))
	return err == nil && filepath.IsLocal(rel)
}

// realPath returns an absolute path in which the symbolic links of the existing part are resolved.
func realPath(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(realPath(parent), filepath.Base(path))
	}
	return path
}

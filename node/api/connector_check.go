package api

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"penstock/client/apitype"
	"penstock/emit/pluginsink"
	"penstock/internal/pluginhost"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

const (
	// maxCheckProcesses bounds the processes of all checks on a node.
	maxCheckProcesses = 4
	maxFindings       = 64
	// maxOutlineBytes bounds the outlines of all sources of a channel together.
	maxOutlineBytes = 8 << 20
)

// pluginChecker tries the plugins of a spec in short-lived processes. Its results quote the plugins' messages verbatim,
// because only admins see them and no event is involved. It is safe for concurrent use.
type pluginChecker struct {
	host  *pluginhost.Host
	scan  time.Duration
	slots chan struct{}
}

// newPluginChecker returns a checker. scan is the node's dead_letter.scan.
func newPluginChecker(host *pluginhost.Host, scan time.Duration) *pluginChecker {
	return &pluginChecker{host: host, scan: scan, slots: make(chan struct{}, maxCheckProcesses)}
}

// pluginUse is a source or emitter with a plugin.
type pluginUse struct {
	path      string
	plugin    spec.Plugin
	id        *plugin.Instance
	emitter   *spec.Emitter // nil for a source
	semantics spec.Semantics
}

func pluginUses(c *spec.Channel) (all []pluginUse) {
	for _, s := range c.Sources {
		id := &plugin.Instance{Role: plugin.RoleSource, Channel: c.Name, Name: s.Name}
		all = append(all, pluginUse{path: "sources[" + s.Name + "]", plugin: s.Plugin, id: id})
	}

	for _, e := range c.Emitters {
		if e.Plugin != nil {
			id := &plugin.Instance{Role: plugin.RoleSink, Channel: c.Name, Name: e.Name}
			all = append(all, pluginUse{
				path:      "emitters[" + e.Name + "]",
				plugin:    *e.Plugin,
				id:        id,
				emitter:   &e,
				semantics: c.Semantics,
			})
		}
	}
	return all
}

// verify returns an error if a plugin of want is missing, rejects its configuration, or cannot keep the channel's
// guarantee. It skips those that are the same in have, so that a broken plugin does not block other changes.
func (c *pluginChecker) verify(ctx context.Context, have, want *spec.Channel) error {
	old := pluginUses(have)
	uses := slices.DeleteFunc(pluginUses(want), func(u pluginUse) bool {
		return slices.ContainsFunc(old, func(o pluginUse) bool { return reflect.DeepEqual(o, u) })
	})

	errs := make([]error, len(uses))
	c.each(ctx, uses, func(i int, u pluginUse) {
		d, err := c.host.Describe(ctx, u.plugin, u.id)
		if err == nil {
			err = c.exact(u, d)
		}
		if err != nil {
			errs[i] = fmt.Errorf("%s: %s", u.path, untrusted.Reveal(err))
		}
	})
	return errors.Join(errs...)
}

func (c *pluginChecker) exact(u pluginUse, d *plugin.Description) error {
	if u.emitter == nil {
		return nil
	}
	return pluginsink.CheckExactness(d, u.semantics, u.emitter, c.scan)
}

// check has each plugin of the channel try its connection, with this node's secrets. The sources go first, because
// the sinks get their outlines.
func (c *pluginChecker) check(ctx context.Context, channel *spec.Channel) []apitype.CheckStep {
	uses := pluginUses(channel)
	numSources := len(channel.Sources)
	results := make([]checkResult, len(uses))
	c.each(ctx, uses[:numSources], func(i int, u pluginUse) { results[i] = c.checkOne(ctx, u, nil) })

	var sources []*plugin.UpstreamSource
	capacity := maxOutlineBytes
	for i, u := range uses[:numSources] {
		source := &plugin.UpstreamSource{Name: u.id.Name, Connector: results[i].connector}
		if outline := results[i].outline; len(outline) <= capacity {
			source.Outline = outline
			capacity -= len(outline)
		}
		sources = append(sources, source)
	}

	c.each(ctx, uses[numSources:], func(i int, u pluginUse) {
		results[numSources+i] = c.checkOne(ctx, u, pluginsink.Upstream(channel, u.emitter, sources))
	})

	found := []apitype.CheckStep{}
	for _, r := range results {
		found = append(found, r.findings...)
	}
	return found
}

type checkResult struct {
	findings  []apitype.CheckStep
	connector string
	outline   []byte
}

// checkOne checks one plugin. The first finding says whether the plugin itself works. upstream is nil for a source.
func (c *pluginChecker) checkOne(ctx context.Context, u pluginUse, upstream *plugin.Upstream) checkResult {
	r, err := c.ask(ctx, u, upstream)
	first := apitype.CheckStep{Path: u.path, Subject: "plugin", OK: err == nil}
	if err != nil {
		first.Detail = untrusted.Reveal(err)
	}
	r.findings = slices.Insert(r.findings, 0, first)
	return r
}

// ask starts the plugin and runs its connector's check. It may return partial findings along with an error.
func (c *pluginChecker) ask(ctx context.Context, u pluginUse, upstream *plugin.Upstream) (r checkResult, err error) {
	p, err := c.host.Start(ctx, u.plugin, u.id)
	if err != nil {
		return r, err
	}
	defer p.Close()

	connector := pluginv1.NewConnectorClient(p)
	d, err := connector.Describe(ctx, p.Instance)
	if err != nil {
		return r, err
	}

	in := proto.CloneOf(p.Instance)
	in.Upstream = upstream
	response, err := connector.Check(ctx, in)
	if err != nil {
		return r, err
	}

	r.connector = in.Connector
	r.outline = response.Outline
	for _, f := range response.Findings {
		if len(r.findings) == maxFindings {
			return r, fmt.Errorf("%d findings, more than %d", len(response.Findings), maxFindings)
		}
		r.findings = append(r.findings, apitype.CheckStep{
			Path:    u.path,
			Subject: p.Text(f.Subject).For(true),
			OK:      f.Ok,
			Warning: f.Ok && f.Warning,
			Detail:  p.Text(f.Detail).For(true),
		})
	}

	return r, c.exact(u, d)
}

// each calls do for all uses concurrently. After ctx has ended it needs no slot, because no process starts then.
func (c *pluginChecker) each(ctx context.Context, uses []pluginUse, do func(i int, u pluginUse)) {
	var all sync.WaitGroup
	for i, u := range uses {
		all.Go(func() {
			select {
			case c.slots <- struct{}{}:
				defer func() { <-c.slots }()
			case <-ctx.Done():
			}

			do(i, u)
		})
	}
	all.Wait()
}

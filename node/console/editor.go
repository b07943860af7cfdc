package console

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec/specfile"
)

// maxEditorBytes limits the editor's fields together, and equals the API's limit for a spec. The YAML parser can need 550
// bytes of memory for each byte of a malformed text, and the next page repeats all fields.
const maxEditorBytes = 256 << 10

// editor holds the state of the form in which a channel's spec is edited.
type editor struct {
	Name, ETag string // both empty for a new channel
	File       string
	Full       string // the stored spec with its defaults; empty after a preview, or if it is too large
	Denied     string
	Discard    bool
	Reason     string

	Mistakes []specfile.Mistake
	Stale    bool // the channel has changed since the form was loaded

	// These are set only for a valid spec.
	Preview  *apitype.ChannelPreview
	Changes  []change // to an existing channel
	Created  string   // the spec of a new channel, without its defaults
	Consents []consent

	Sample, SampleType string   // the data and the type of a made-up event
	Outputs            *outputs // nil without a Preview, or if no emitter selects or transforms events
}

// TextHash identifies the text. It is the value of each checkbox, so that consent to one text does not carry over to the next.
func (e editor) TextHash() string { return fmt.Sprintf("%x", sha256.Sum256([]byte(e.File))) }

// Seen identifies everything that the preview depends on. The form sends it back, so that a spec is applied only after its
// author has seen the preview of that exact spec.
func (e editor) Seen() string { return fmt.Sprint(e.TextHash(), "-", e.Discard) }

// Applicable reports whether the cluster would accept the previewed spec as a change.
func (e editor) Applicable() bool {
	return e.Preview != nil && e.Preview.Changed && e.Preview.Rejected == ""
}

// Command returns the equivalent shell command.
func (e editor) Command() string { return applyCommand(e.Name) }

func applyCommand(channel string) string {
	return command("channel", "apply", "-f", cmp.Or(channel, "channels")+".yaml")
}

// Lines reports for each line of the text area whether it has an error. It is indexed by line number, so the page skips
// element 0.
func (e editor) Lines() []bool {
	lines := make([]bool, min(strings.Count(e.File, "\n"), 20_000)+4)
	for _, m := range e.Mistakes {
		if m.Line < len(lines) {
			lines[m.Line] = true
		}
	}
	return lines
}

func (e editor) title() string {
	switch {
	case e.Stale:
		return e.Name + " was changed while you were editing"
	case e.Preview == nil:
		return "The spec has " + humanize.Count(len(e.Mistakes), "error")
	case e.Preview.Rejected != "":
		return "The cluster would reject this change"
	case !e.Preview.Changed:
		return "No changes"
	case e.Name == "":
		return "This creates " + e.Preview.Name
	}
	return humanize.Count(len(e.Changes), "change") + " to " + e.Name
}

// newChannelSpec is the text with which the editor starts for a new channel.
const newChannelSpec = `channels:
  - name: %s
    semantics: at-least-once
    order: none
    emitters:
      - name: billing
        kind: webhook
        webhook:
          url: https://billing.example.com/events
`

// freeName suggests an unused channel name. If the usual ones are taken, it derives one from the time.
func (v *visit) freeName() string {
	for _, name := range []string{"orders", "events", "new-channel"} {
		if _, err := v.api.Channel(v.ctx, name); err != nil {
			return name
		}
	}
	return "channel-" + time.Now().UTC().Format("20060102-150405")
}

func (v *visit) newChannel() error {
	return v.show("edit", "New channel", editor{Denied: v.Needs("admin", ""), File: fmt.Sprintf(newChannelSpec, v.freeName())})
}

func (v *visit) channelSpec(c apitype.Channel) error {
	e := editor{Name: c.Name, ETag: c.ETag(), Denied: v.Needs("admin", "")}

	err := v.withParser(func() (err error) {
		if e.File, err = editableText(c.Spec); err != nil {
			return err
		}

		full, err := specfile.Format(c.Spec)
		if len(full) <= maxEditorBytes {
			e.Full = string(specfile.EscapeVariables(full))
		}
		return err
	})
	if err != nil {
		return err
	}
	return v.show("channel", c.Name, channelView{Channel: c, Editor: &e})
}

// withParser runs a function that parses YAML, which takes so much memory that it needs a slot. Formatting a spec parses it too.
func (v *visit) withParser(parse func() error) error {
	release, err := v.acquireSlot(v.console.parsers, v.Caller.Name)
	if err != nil {
		return err
	}
	defer release()

	return parse()
}

// editableText returns a spec as a file without its defaults.
func editableText(channel json.RawMessage) (string, error) {
	file, err := specfile.FormatShort(channel)

	// Indentation can make a spec a hundred times as large.
	if len(file) > maxEditorBytes {
		file = specfile.FormatJSON(channel)
	}
	return string(specfile.EscapeVariables(file)), err
}

const nameIsTaken = "name: a channel with this name already exists; open it to change it"

// editChannel handles the editor's form. It shows the spec's errors or a preview of its changes, and applies the spec once
// the author has seen that preview and has agreed to its risks.
func (v *visit) editChannel() error {
	e, err := v.readEditor()
	if err != nil {
		return err
	}

	name, body, err := v.parseSpec(e)
	if err != nil {
		return err
	}
	if e.Mistakes != nil {
		return v.showEditor(e)
	}

	preview, err := v.previewSpec(e, name, body)
	if err != nil {
		return v.showRejection(e, err)
	}

	pressedApply := v.field("seen") == e.Seen()
	if pressedApply && !preview.Changed {
		return v.applied(apitype.Applied{Name: preview.Name, Version: preview.Version})
	}
	if e.Name == "" && preview.Version != 0 {
		return v.showMistakes(e, nameIsTaken)
	}

	e.Preview = &preview
	if e.Consents, err = v.consentsFor(e); err != nil {
		return err
	}
	if pressedApply && e.Applicable() && allGiven(e.Consents) {
		return v.applySpec(e, name, body)
	}

	if err := v.withParser(func() error { return e.describeChanges(body) }); err != nil {
		return err
	}
	e.Outputs = v.tryEmitters(e, body)
	return v.showEditor(e)
}

func (v *visit) showEditor(e *editor) error { return v.show("edit", e.title(), e) }

func (v *visit) readEditor() (*editor, error) {
	// Check the role before running the YAML parser, which is expensive.
	if denied := v.Needs("admin", ""); denied != "" {
		return nil, rejection(http.StatusForbidden, denied)
	}

	e := &editor{
		Name:       v.Param("name"),
		ETag:       v.field("etag"),
		File:       strings.ReplaceAll(v.field("file"), "\r\n", "\n"),
		Reason:     v.field("reason"),
		Sample:     v.field("sample"),
		SampleType: v.field("sample_type"),
	}
	if (e.Name == "") != (e.ETag == "") {
		return nil, errNoSuchAction
	}
	if len(e.ETag)+len(e.File)+len(e.Reason)+len(e.Sample)+len(e.SampleType) > maxEditorBytes {
		return nil, rejection(http.StatusRequestEntityTooLarge, "The editor takes at most "+humanize.Bytes(maxEditorBytes)+
			" for the spec, the sample and the reason together. Use penstock channel apply for a larger file.")
	}

	e.Discard = v.field("discard") == e.TextHash()
	return e, nil
}

// parseSpec converts the editor's text to JSON, or records its mistakes in e.
func (v *visit) parseSpec(e *editor) (name string, body json.RawMessage, err error) {
	err = v.withParser(func() error {
		var mistake error
		name, body, mistake = specfile.ToJSON([]byte(e.File))

		if mistake != nil {
			e.Mistakes = specfile.Mistakes([]byte(e.File), mistake.Error())
		} else if e.Name != "" && name != e.Name {
			e.Mistakes = specfile.Mistakes([]byte(e.File), "name: must stay "+e.Name+", because a channel cannot be renamed")
		}
		return nil
	})
	return name, body, err
}

// previewSpec asks for a dry run. It leaves out the reason, so that a rejection can only be about the spec.
func (v *visit) previewSpec(e *editor, name string, body json.RawMessage) (apitype.ChannelPreview, error) {
	preview, err := v.api.PreviewChannel(v.ctx, name, body, client.PutOptions{Discard: e.Discard, IfMatch: e.ETag})
	if !client.ChangedMeanwhile(err) {
		return preview, err
	}

	// If the channel now has this very spec, as it does after an earlier Apply of this form, the author would undo nothing.
	same, compareErr := v.api.UnchangedChannels(v.ctx, []json.RawMessage{body})
	if compareErr != nil || len(same) == 0 {
		return preview, cmp.Or(compareErr, err)
	}

	current := same[0]
	e.ETag = apitype.ChannelETag(current.Index, current.Version)
	return apitype.ChannelPreview{Name: name, Semantics: current.Semantics, Index: current.Index, Version: current.Version}, nil
}

// showRejection shows why a dry run has failed beside the author's text. It returns any error that is not about the spec.
func (v *visit) showRejection(e *editor, err error) error {
	if client.ChangedMeanwhile(err) {
		e.Stale = true
		return v.showEditor(e)
	}

	p := problemOf(err)
	if p.Status != http.StatusBadRequest && p.Status != http.StatusConflict {
		return err
	}
	return v.showMistakes(e, cmp.Or(p.Detail, p.Title))
}

// showMistakes shows the mistakes of a message. Finding their lines parses the text again.
func (v *visit) showMistakes(e *editor, message string) error {
	err := v.withParser(func() error {
		e.Mistakes = specfile.Mistakes([]byte(e.File), message)
		return nil
	})
	if err != nil {
		return err
	}
	return v.showEditor(e)
}

func (v *visit) applySpec(e *editor, name string, body json.RawMessage) error {
	applied, err := v.api.PutPreviewed(v.ctx, name, body, *e.Preview, client.PutOptions{Discard: e.Discard, Reason: e.Reason})
	if err == nil {
		return v.applied(applied)
	}
	if !client.ChangedMeanwhile(err) {
		return err
	}

	// Somebody was faster, in the moment since the dry run.
	e.Preview, e.Consents = nil, nil
	if e.Name == "" {
		return v.showMistakes(e, nameIsTaken)
	}
	return v.showRejection(e, err)
}

// applied leads to the channel's page, and says there what Apply has done.
func (v *visit) applied(result apitype.Applied) error {
	if !result.Changed {
		return v.done(channelPage(result.Name), notice{
			Title: result.Name + " already has this spec",
			Text:  fmt.Sprintf("The spec was stored as version %d, so there was nothing left to change.", result.Version),
		})
	}

	// The losses can be more than the preview showed.
	var losses []string
	if result.Discarded > 0 {
		losses = append(losses, "Discarded "+humanize.Count(result.Discarded, "event"))
	}
	if result.AbortedJobs > 0 {
		losses = append(losses, "Aborted "+humanize.Count(result.AbortedJobs, "job"))
	}

	return v.done(channelPage(result.Name), notice{
		Title:   fmt.Sprintf("%s is now at version %d", result.Name, result.Version),
		Text:    sentences(append(losses, result.Warnings...)...),
		Command: applyCommand(result.Name),
	})
}

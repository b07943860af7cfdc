package console

import (
	"encoding/json"
	"slices"
	"strings"

	"penstock/internal/spec"
	"penstock/internal/spec/review"
	"penstock/internal/spec/specfile"
)

// consent is a checkbox that must be ticked before a change is applied. It stands for a flag or a question of "channel apply".
type consent struct {
	Field, Label string
	Reasons      []string
	Given        bool
}

var consentLabels = map[review.Kind]string{
	review.RemovesSources:  "Remove these sources",
	review.RemovesEmitters: "Remove these emitters",
	review.FailsTrial:      "Ignore the trial, and apply the expression as it is",
}

// consentsFor returns what the author of a previewed change has to agree to.
func (v *visit) consentsFor(e *editor) (all []consent, err error) {
	preview := *e.Preview
	ask := func(field, label string, reasons ...string) {
		all = append(all, consent{Field: field, Label: label, Reasons: reasons, Given: v.field(field) == e.TextHash()})
	}

	for _, refusal := range review.Refusals(preview) {
		ask(string(refusal.Kind), consentLabels[refusal.Kind], "The channel "+refusal.Text)
	}

	risks := review.GivenUp(preview)
	if review.Reschedules(preview) {
		ledger, err := v.api.Ledger(v.ctx, preview.Name)
		if err != nil {
			return nil, err
		}
		risks = append(risks, review.Rescheduled(preview, ledger)...)
	}

	var reasons []string
	for _, risk := range risks {
		reasons = append(reasons, risk.Text)
	}
	if len(reasons) > 0 {
		ask("affect-pending", "Accept this for the pending events, although it can’t be undone", reasons...)
	}
	return all, nil
}

func allGiven(consents []consent) bool {
	return !slices.ContainsFunc(consents, func(c consent) bool { return !c.Given })
}

// change is one entry in the preview of a spec. From and To are YAML, with a sign in front of each line.
type change struct {
	Path, From, To string
	Note           string // says what happens, if there are no values to show
}

// describeChanges prepares the preview for the page. It parses YAML.
func (e *editor) describeChanges(body json.RawMessage) (err error) {
	if e.Name == "" {
		e.Created, err = editableText(body)
		return err
	}

	stated := specfile.StatedChannels([]byte(e.File))[e.Name]
	for _, c := range stated.Shown(*e.Preview) {
		if spec.Change(c).RemovesMember() {
			e.Changes = append(e.Changes, change{Path: c.Path, Note: "is removed."})
		} else {
			e.Changes = append(e.Changes, change{Path: c.Path, From: signed("− ", c.From), To: signed("+ ", c.To)})
		}
	}

	// Emitters and sources are compared by name, so their order is the one change that no field shows.
	if e.Preview.Changed && len(e.Changes) == 0 {
		e.Changes = []change{{Note: "Only the order of the emitters or sources changes."}}
	}
	return nil
}

// signed returns a value as YAML with a sign in front of each line, or "" if there is no value.
func signed(sign string, value json.RawMessage) string {
	if len(value) == 0 {
		return ""
	}
	return sign + strings.ReplaceAll(specfile.FormatValue(value), "\n", "\n"+sign)
}

package console

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/moment"
)

// searchTimeout limits a search of the events' data. The page then offers to continue.
const searchTimeout = 3 * time.Second

// parseSearch reads the text of the search box. Its error is a 400, like that of a search which the API rejects.
func (v *visit) parseSearch(filters client.SearchOptions) (client.ParsedSearch, error) {
	parsed, err := client.ParseSearch(v.Param("q"), filters)
	if err != nil {
		return parsed, rejection(http.StatusBadRequest, capital(humanize.Sentence(err.Error())))
	}

	parsed.Since, parsed.Until = moment.Range(parsed.Since, parsed.Until, time.Now())
	return parsed, nil
}

// readingOf explains a search that has found nothing. It returns "" if no text was typed.
func readingOf(parsed client.ParsedSearch) string {
	if parsed.Reading() == "" {
		return ""
	}
	return parsed.Reading() + " " + client.SearchSyntax
}

// beforeParam returns the position at which a search continues, or zero.
func (v *visit) beforeParam() (apitype.Position, error) {
	before, err := apitype.ParsePosition(cmp.Or(v.Param("before"), "0"))
	if err != nil {
		return before, rejection(http.StatusBadRequest, err.Error())
	}
	return before, nil
}

// missingField is the field of a search that no event has.
type missingField struct {
	Path    string
	Events  uint64   // that were searched
	Similar []choice // the same search with other fields
}

// noFieldParam is in the link that continues a search whose field no event has had so far. Without it, a later page can't know.
const noFieldParam = "no_field"

// Flag is the value of noFieldParam. m may be nil.
func (m *missingField) Flag() string {
	if m == nil {
		return ""
	}
	return "1"
}

// missingFieldOf returns nil unless the report says that no event has the field of the search.
func (v *visit) missingFieldOf(parsed client.ParsedSearch, report apitype.FieldReport) *missingField {
	if !report.Missing() {
		return nil
	}

	path, _, _ := strings.Cut(parsed.Field, "=")
	missing := &missingField{Path: cmp.Or(path, report.Name), Events: uint64(report.Compared)}
	for _, name := range report.Similar {
		text := "has(data." + name + ")"
		if path != "" {
			text = parsed.WithFieldPath(name)
		}
		again := link(v.name, "q", text, "channel", v.Param("channel"))
		missing.Similar = append(missing.Similar, choice{Label: name, URL: again})
	}
	return missing
}

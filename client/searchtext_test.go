package client

import (
	"strings"
	"testing"
)

func filterOf(path, operator, value string) string {
	return condition{path, operator, value}.expression()
}

// The tests of the command line run the expressions that conditions become.
var searchTexts = map[string]SearchOptions{
	"":                        {},
	" 4711\u00a0":             {Word: "4711"},
	"Ann Lee":                 {Word: "Ann Lee"},
	`"Ann Lee"`:               {Word: "Ann Lee"},
	"Tom and Jerry":           {Word: "Tom and Jerry"},
	"or":                      {Word: "or"},
	"O'Brien's":               {Word: "O'Brien's"},
	"YWJjZA==":                {Word: "YWJjZA=="},
	"YWI=":                    {Word: "YWI="},
	"YWJj==":                  {Word: "YWJj=="},
	"wrong type: foo":         {Word: "wrong type: foo"},
	"msg=wrong type: foo":     {Field: "msg=wrong type: foo"},
	"user:17":                 {Word: "user:17"},
	"event.created":           {Word: "event.created"},
	"https://x.example/?a=b":  {Word: "https://x.example/?a=b"},
	"Ann <ann@example.com>":   {Word: "Ann <ann@example.com>"},
	`"order":"4711"`:          {Word: `"order":"4711"`},
	`"type:a b=c"`:            {Word: "type:a b=c"},
	"order = 4711":            {Field: "order=4711"},
	"order==4711":             {Field: "order=4711"},
	"sku= A-17":               {Field: "sku=A-17"},
	"data.order=4711":         {Field: "data.order=4711"},
	"name=Ann Lee":            {Field: "name=Ann Lee"},
	`name="Ann Lee"`:          {Field: "name=Ann Lee"},
	"name = “Ann Lee” ":       {Field: "name=Ann Lee"},
	"name=„Ann Lee“":          {Field: "name=Ann Lee"},
	"name='Ann O'Brien'":      {Field: "name=Ann O'Brien"},
	"name='t Hooft":           {Field: "name='t Hooft"},
	`name="a \"b\" \\ c=d"`:   {Field: `name=a "b" \ c=d`},
	`name=""`:                 {Field: "name="},
	`"first name"=Ann`:        {Field: "first name=Ann"},
	"url=https://x/?a=b&c=d":  {Field: "url=https://x/?a=b&c=d"},
	"to=Ann Lee <a@b.c>":      {Field: "to=Ann Lee <a@b.c>"},
	"region=OR type:a":        {Field: "region=OR", Type: "a"},
	"Ann Lee order=4711":      {Word: "Ann Lee", Field: "order=4711"},
	"a=1 b=2":                 {Field: "a=1", Filter: filterOf("b", "=", "2")},
	"a=1, b=2":                {Field: "a=1", Filter: filterOf("b", "=", "2")},
	"a=1 AND b != x y":        {Field: "a=1", Filter: filterOf("b", "!=", "x y")},
	"b > 2 && a == 1":         {Field: "a=1", Filter: filterOf("b", ">", "2")},
	"data.b>2 a=1":            {Field: "a=1", Filter: filterOf("data.b", ">", "2")},
	"cents>14990":             {Filter: filterOf("cents", ">", "14990")},
	"cents <= -1.5":           {Filter: filterOf("cents", "<=", "-1.5")},
	"due<2026-01-31":          {Filter: filterOf("due", "<", "2026-01-31")},
	"id:ev-7":                 {ID: "ev-7"},
	`Type: a.* key:"c 1" Ann`: {Type: "a.*", Key: "c 1", Word: "Ann"},
	"type:a, state:dead":      {Type: "a", State: "dead"},
	"type:a and b=1 since:2h": {Type: "a", Field: "b=1", Since: "2h"},

	"until:2026-01-02T15:04:05Z emitter:e": {Until: "2026-01-02T15:04:05Z", Emitter: "e"},
	"type:a data.cents > 5":                {Type: "a", Filter: "data.cents > 5"},
	"data.order==4711":                     {Filter: "data.order==4711"},
	"has(data.x)":                          {Filter: "has(data.x)"},
	"size(data) > 1":                       {Filter: "size(data) > 1"},
	"data.a > 1 || data.b < 2":             {Filter: "data.a > 1 || data.b < 2"},
	"data.a > 1 ? data.b > 1 : false":      {Filter: "data.a > 1 ? data.b > 1 : false"},
	"data.items.exists(i, i.n > 5)":        {Filter: "data.items.exists(i, i.n > 5)"},
	`data.a.contains("x type:y z")`:        {Filter: `data.a.contains("x type:y z")`},
}

var mistypedSearches = map[string]string{
	`name="Ann`:           "no closing quote",
	"“Ann":                "no closing quote",
	`""`:                  "nothing between the quotes",
	"order=":              "needs a field and a value",
	"cents> a=1":          "needs a field and a value",
	"cents=>5":            "unknown operator",
	"a===1":               "unknown operator",
	"cents>14,990":        "needs a number",
	"cents>5 refund":      "needs a number",
	"at>2026-01-31 23:00": "needs a number",
	"a=1 or a=2":          "must meet all conditions",
	"type:a || type:b":    "must meet all conditions",
	"type:a type:b":       "two values for type",
	"type:":               "needs a value",
	"state:failed":        "pending, parked",
	"size(items) > 2":     "not a condition",
	"items[0].sku=A":      "not a condition",
	">100":                "not a condition",
	`"a" "b"`:             "only one word",
	"a type:b c":          "only one word",
	"a.b.c.d.e.f.g>1":     "levels deep",

	strings.Repeat("a>1 ", 50):  "too many conditions",
	strings.Repeat(`"a `, 2000): "at most",
}

func TestASearchIsReadAsItWasMeant(t *testing.T) {
	for text, want := range searchTexts {
		got, err := ParseSearch(text, SearchOptions{})
		if err != nil || got.SearchOptions != want {
			t.Errorf("%s: got %+v and %v, want %+v", text, got.SearchOptions, err, want)
		}
	}
}

func TestAMistypedSearchGetsAMessage(t *testing.T) {
	for text, want := range mistypedSearches {
		got, err := ParseSearch(text, SearchOptions{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %+v and %v, want %q", text, got.SearchOptions, err, want)
		}

		// A caller that can't see the error must not get all events.
		var o SearchOptions
		o.SetTerm(text)
		if o != (SearchOptions{Word: text}) {
			t.Errorf("SetTerm(%s): got %+v", text, o)
		}
	}
}

func TestPartsOfASearchCanBeReplaced(t *testing.T) {
	s, err := ParseSearch("channel:shop type:mail mail=x", SearchOptions{})
	if err != nil {
		t.Fatal(err)
	}

	for got, want := range map[string]string{
		s.Channel:                    "shop",
		s.WithoutChannel():           "type:mail mail=x",
		s.WithFieldPath("to.e mail"): `channel:shop type:mail "to.e mail"=x`,
		s.Reading():                  `The search was read as channel:"shop" and type:"mail" and the field mail = "x".`,
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func FuzzParseSearch(f *testing.F) {
	for text := range searchTexts {
		f.Add(text)
	}
	for text := range mistypedSearches {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseSearch(text, SearchOptions{})
		selectsAll := s.SearchOptions == SearchOptions{} && s.Channel == ""
		if err == nil && selectsAll != (strings.TrimSpace(text) == "") {
			t.Errorf("%q: got %+v", text, s)
		}

		// Any text can be searched for in quotes, unless it is too long.
		if len(text) > maxFilterBytes/2 {
			return
		}
		quoted := `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(text) + `"`
		s, err = ParseSearch("a="+quoted, SearchOptions{})
		if err != nil || s.SearchOptions != (SearchOptions{Field: "a=" + text}) {
			t.Errorf("a=%s: got %+v and %v", quoted, s, err)
		}
	})
}

package client

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"penstock/client/apitype"
)

// SearchSyntax is a sentence with examples of what [ParseSearch] reads.
const SearchSyntax = `A search can have one word or phrase, followed by conditions such as order=4711, name="Ann Lee", cents>100 and type:order.paid. ` +
	`To search for a text as it is, put it in double quotes.`

const (
	// maxFilterBytes is the longest expression that a node accepts.
	maxFilterBytes = 4096

	// maxSearchBytes leaves room for other terms beside such an expression. It bounds the time spent looking for closing quotes.
	maxSearchBytes = maxFilterBytes + 1024
)

// ParsedSearch is a search that a user has typed.
type ParsedSearch struct {
	SearchOptions
	// Channel is the value of channel:NAME. The caller has to restrict the search to it.
	Channel string

	text                   string
	channelTerm, fieldPath span     // where the text has them
	meanings               []string // of its parts
}

// ParseSearch adds the criteria of a typed search to those of base. An event must meet all of them:
//
//	Ann Lee                   a word or a phrase, which needs quotes if it looks like anything below
//	order=4711 name="Ann Lee" fields; a value without quotes extends to the next condition
//	cents>100 status!=paid    comparisons; <, <=, > and >= take a number or a date
//	type:order.*              also id:, key:, state:, emitter:, channel:, since: and until:
//	data.cents > 100          an expression in CEL, which reads data or event
//
// The error is meant for the user. The result has only criteria that nodes of 0.3.0 know, because conditions that don't fit
// into Field become part of Filter.
func ParseSearch(text string, base SearchOptions) (ParsedSearch, error) {
	if len(text) > maxSearchBytes {
		return ParsedSearch{}, fmt.Errorf("the search has %d bytes, but can have at most %d", len(text), maxSearchBytes)
	}

	p := searchParser{typedText: scanText(text), out: ParsedSearch{SearchOptions: base, text: text}}
	if err := p.parse(); err != nil {
		return ParsedSearch{}, err
	}
	return p.out, nil
}

// SetTerm is [ParseSearch] for a caller that can neither show an error nor choose the channel. It takes a text that would need
// either for a word.
func (o *SearchOptions) SetTerm(text string) {
	parsed, err := ParseSearch(text, *o)
	if err != nil || parsed.Channel != "" {
		o.Word = text
		return
	}
	*o = parsed.SearchOptions
}

// Reading returns a sentence that says how the text was understood, or "" if it was blank. Show it when nothing is found, because
// some texts can be meant in more than one way.
func (s ParsedSearch) Reading() string {
	if len(s.meanings) == 0 {
		return ""
	}
	return "The search was read as " + strings.Join(s.meanings, " and ") + "."
}

// WithoutChannel returns the text without its channel:NAME. It returns the whole text if the rest would be read differently, as
// in "order=1 and channel:shop", where the value would extend to the "and".
func (s ParsedSearch) WithoutChannel() string {
	rest := strings.TrimSpace(s.text[:s.channelTerm.from] + s.text[s.channelTerm.to:])

	before, _ := ParseSearch(s.text, SearchOptions{}) // It has been parsed before.
	after, err := ParseSearch(rest, SearchOptions{})
	if err != nil || after.SearchOptions != before.SearchOptions {
		return s.text
	}
	return rest
}

// WithFieldPath returns the text with another path in the condition that has set Field.
func (s ParsedSearch) WithFieldPath(path string) string {
	if !plainPath.MatchString(path) {
		path = `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(path) + `"`
	}
	return s.text[:s.fieldPath.from] + path + s.text[s.fieldPath.to:]
}

const pathPattern = `[\pL\pN_$@][\pL\pN_$@.-]*`

// These patterns are applied to the mask of the text, so they never match inside quotes.
var (
	plainPath      = regexp.MustCompile(`^` + pathPattern + `$`)
	namedTerm      = regexp.MustCompile(`(?i)(?:^| )(channel|type|key|id|state|emitter|since|until): *([^ ]*)`)
	conditionStart = regexp.MustCompile(`(?:^| )(` + pathPattern + `|"~+) *(==?|!=|[<>]=?)`)

	leadingJoint  = regexp.MustCompile(`(?i)^(and|or|&&|\|\||,)(?: |$)`)
	trailingJoint = regexp.MustCompile(`(?i)(?:^| )(and|or|&&|\|\|)$|([,;])$`)

	celVariable = regexp.MustCompile(`(?:^|[^\w.$@-])(?:data|event) *(?:[.\[)=!<>]|$)`)
	celSyntax   = regexp.MustCompile(`==.|[!<>]=| [<>] |&&|\|\||\bhas\(|\b(?:data|event)[.\[].*(?:[<>(]| in )`)
	// celOnly marks an expression that would otherwise pass for a list of conditions.
	celOnly = regexp.MustCompile(`&&|\|\||[(\[?]|(?:^| )event\.[^ =]* *(?:==|!=|[<>])`)

	// These look like conditions, but are text: the end of base64, and an address or a tag in angle brackets.
	padded    = regexp.MustCompile(`^(?:[\w-]+==|(?:[\w-]{4})*[\w-]{3}=)$`)
	bracketed = regexp.MustCompile(`^<[^ \d=>-][^<]*>`)

	// These look like text, but were meant as something else.
	brokenCondition = regexp.MustCompile(`^[\w.]+\[\d*\][\w.]* *[=<>]|^\(.*[=<>].*\)$|^[<>]=? *\d`)
	severalPhrases  = regexp.MustCompile(`^"~+(?: +"~+)+$`)
	swappedOperator = regexp.MustCompile(`^(?:=|[<>] *-?\d)`)
)

// searchParser splits a text at its named terms, and the stretches between those at their conditions.
type searchParser struct {
	typedText
	out ParsedSearch
}

func (p *searchParser) parse() error {
	from := 0
	for _, term := range p.findAll(namedTerm, span{0, len(p.text)}) {
		name, value := term[1], term[2]

		// After other text, a colon with a space is prose, as in a pasted "wrong type: text".
		isSpaced := value.from > name.to+len(":")
		if isSpaced && !p.trim(span{from, name.from}).empty() {
			continue
		}

		if err := p.addStretch(span{from, name.from}); err != nil {
			return err
		}
		if err := p.addNamed(name, value); err != nil {
			return err
		}
		from = value.to
	}
	return p.addStretch(span{from, len(p.text)})
}

func (p *searchParser) addNamed(nameAt, valueAt span) error {
	name, whole := strings.ToLower(p.raw(nameAt)), span{nameAt.from, valueAt.to}
	valueAt, err := p.withoutTrailingJoint(valueAt)
	if err != nil {
		return err
	}
	value, err := p.value(valueAt)
	if err != nil {
		return err
	}

	o := &p.out
	option := map[string]*string{
		"channel": &o.Channel, "type": &o.Type, "key": &o.Key, "id": &o.ID,
		"state": &o.State, "emitter": &o.Emitter, "since": &o.Since, "until": &o.Until,
	}[name]
	switch {
	case option == nil: // The pattern also folds some letters outside ASCII.
		return p.addText(whole)
	case value == "":
		return fmt.Errorf("%s: needs a value after the colon", name)
	case *option != "" && *option != value:
		return fmt.Errorf("the search has two values for %s, %.64q and %.64q, but can have only one", name, *option, value)
	case name == "state" && !slices.Contains(apitype.SearchStates(), value):
		return fmt.Errorf("there is no state %.64q; use one of %s, or %s", value, strings.Join(apitype.SearchStates(), ", "), quoteAdvice)
	case name == "channel":
		o.channelTerm = whole
	}

	*option = value
	p.means("%s:%q", name, value)
	return nil
}

// addStretch reads what is between two named terms: an expression, or a text followed by conditions.
func (p *searchParser) addStretch(s span) error {
	s, err := p.withoutJoints(s)
	if err != nil || s.empty() {
		return err
	}

	lead, conditions := p.split(s)
	if p.isExpression(s, lead, conditions) {
		p.addFilter(p.raw(s))
		p.means("the expression %s", p.raw(s))
		return nil
	}

	if err := p.addText(lead); err != nil {
		return err
	}
	for _, c := range conditions {
		if err := p.addCondition(c); err != nil {
			return err
		}
	}
	return nil
}

// typedCondition locates the parts of a condition. Its value extends to the next condition.
type typedCondition struct{ path, operator, value span }

// split returns the text before the first condition, and the conditions.
func (p *searchParser) split(s span) (lead span, conditions []typedCondition) {
	end := s.to
	for _, start := range slices.Backward(p.findAll(conditionStart, s)) {
		path, operator := start[1], start[2]
		if padded.MatchString(p.masked(p.trim(span{path.from, end}))) || bracketed.MatchString(p.masked(span{operator.from, s.to})) {
			continue
		}
		conditions = append(conditions, typedCondition{path, operator, p.trim(span{operator.to, end})})
		end = path.from
	}

	slices.Reverse(conditions)
	return p.trim(span{s.from, end}), conditions
}

func (p *searchParser) isExpression(s, lead span, conditions []typedCondition) bool {
	text := p.masked(s)
	if !celVariable.MatchString(text) || !celSyntax.MatchString(text) {
		return false
	}
	if !lead.empty() || len(conditions) == 0 {
		return true
	}

	// CEL has no single equals sign, and needs && between its comparisons.
	isField := p.raw(conditions[0].operator) == "="
	return !isField && (len(conditions) == 1 || celOnly.MatchString(text))
}

func (p *searchParser) addText(s span) error {
	s, err := p.withoutTrailingJoint(s)
	if err != nil || s.empty() {
		return err
	}
	word, err := p.value(s)
	if err != nil {
		return err
	}

	masked := p.masked(s)
	switch {
	case word == "":
		return errors.New("there is nothing between the quotes")
	case celSyntax.MatchString(masked), brokenCondition.MatchString(masked):
		return fmt.Errorf("%.64q is not a condition such as items.sku=A-17, nor an expression such as size(data.items) > 1; %s", word, quoteAdvice)
	case p.out.Word != "", severalPhrases.MatchString(masked):
		return errors.New(`a search can have only one word or phrase; add a field for the other, as in name="Ann Lee"`)
	}

	p.out.Word = word
	p.means("the text %q", word)
	return nil
}

const quoteAdvice = "to search for it as text, put it in double quotes"

func (p *searchParser) addCondition(typed typedCondition) error {
	valueAt, err := p.withoutTrailingJoint(typed.value)
	if err != nil {
		return err
	}
	whole := p.raw(p.trim(span{typed.path.from, max(valueAt.to, typed.operator.to)}))

	c := condition{operator: strings.Replace(p.raw(typed.operator), "==", "=", 1)}
	if c.path, err = p.value(typed.path); err != nil {
		return err
	}
	if c.value, err = p.value(valueAt); err != nil {
		return err
	}

	switch {
	case valueAt.empty(), c.path == "":
		return fmt.Errorf("%.64q needs a field and a value, as in order=4711; %s", whole, quoteAdvice)
	case swappedOperator.MatchString(p.masked(valueAt)):
		return fmt.Errorf("%.64q has an unknown operator; use =, !=, <, <=, > or >=, or put the value in double quotes", whole)
	case !c.comparable():
		return fmt.Errorf("%.64q needs a number such as 149.9 or a date such as 2026-01-31 after %s; %s", whole, c.operator, quoteAdvice)
	}

	shown := strconv.Quote(c.value)
	if numberValue.MatchString(c.value) {
		shown = c.value
	}
	p.means("the field %s %s %s", c.path, c.operator, shown)

	// A request has only one Field, which is faster than an expression.
	if c.operator == "=" && p.out.Field == "" && !strings.Contains(c.path, "=") {
		p.out.Field, p.out.fieldPath = c.path+"="+c.value, typed.path
		return nil
	}

	if strings.Count(c.path, ".") >= maxPathNames {
		return fmt.Errorf("the field %.64q is nested more than %d levels deep; write an expression that begins with data", c.path, maxPathNames)
	}

	p.addFilter(c.expression())
	if len(p.out.Filter) > maxFilterBytes {
		return errors.New("the search has too many conditions, or too long ones; leave some out")
	}
	return nil
}

func (p *searchParser) addFilter(expression string) {
	if p.out.Filter != "" {
		expression = "(" + p.out.Filter + ") && (" + expression + ")"
	}
	p.out.Filter = expression
}

func (p *searchParser) means(format string, args ...any) {
	p.out.meanings = append(p.out.meanings, fmt.Sprintf(format, args...))
}

var errAlternatives = errors.New(`an event must meet all conditions of a search, so they can't be joined by "or"; ` +
	`for alternatives, write an expression such as data.order == 1 || data.order == 2`)

// withoutJoints removes an "and" or a comma that joins s to the parts before and after it.
func (p *searchParser) withoutJoints(s span) (span, error) {
	s = p.trim(s)
	joints := p.findAll(leadingJoint, s)
	if len(joints) == 0 || p.trim(span{0, s.from}).empty() {
		return p.withoutTrailingJoint(s)
	}

	if isOr(p.raw(joints[0][1])) {
		return s, errAlternatives
	}
	return p.withoutTrailingJoint(p.trim(span{joints[0][0].to, s.to}))
}

func (p *searchParser) withoutTrailingJoint(s span) (span, error) {
	joint := trailingJoint.FindStringSubmatch(p.masked(s))
	isLast := p.trim(span{s.to, len(p.text)}).empty()
	if joint == nil || isLast {
		return s, nil
	}

	// The word is a value if it follows an operator, as in state=OR.
	word := cmp.Or(joint[1], joint[2])
	if word == p.masked(s) && strings.ContainsAny(p.lastByteBefore(s), "=:") {
		return s, nil
	}

	if isOr(word) {
		return s, errAlternatives
	}
	return p.trim(span{s.from, s.to - len(word)}), nil
}

func isOr(joint string) bool { return joint == "||" || strings.EqualFold(joint, "or") }

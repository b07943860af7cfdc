package spec

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"strings"
)

// schemasCost is the memory that all schemas of one spec may take together. The costs below are upper estimates in bytes.
// Each is charged before the work that it stands for.
const (
	schemasCost = 32 << 20

	subschemaCost   = 2048
	valueCost       = 64
	pathCost        = 4 // per byte of a value's path, which the library copies into every subschema
	instructionCost = 192
	patternByteCost = 256
	classCost       = 32 << 10  // \pL has more than a thousand ranges
	foldedRangeCost = 128 << 10 // for its time: (?i) visits every character of a range
	// onePassCost is the most that a pattern may spend on package regexp's fastest matcher.
	onePassCost = 16 << 10
)

var errSchemasCost = fmt.Errorf("all schemas of the channel together need more than %v of memory; use fewer or simpler patterns and subschemas, or shorter keys",
	Size(schemasCost))

// spendSchema charges a decoded schema, without its patterns. path is the length of the way to doc.
func (b *budget) spendSchema(doc any, path int) bool {
	switch v := doc.(type) {
	case []any:
		for _, x := range v {
			b.spendSchema(x, path+len("/000"))
		}
	case map[string]any:
		for _, key := range [...]string{"$id", "id"} { // every reference below is resolved against it
			id, _ := v[key].(string)
			path += len(id)
		}
		for key, x := range v {
			b.spendSchema(x, path+1+len(key))
		}
	case bool:
	default:
		return b.spend(valueCost + pathCost*path)
	}
	return b.spend(subschemaCost + pathCost*path)
}

// program is a compiled regular expression. It is safe for concurrent use.
type program struct {
	*regexp.Regexp
	text         string
	instructions int
}

// String returns the pattern as it was written.
func (p *program) String() string { return p.text }

var foldFlag = regexp.MustCompile(`\(\?[a-zA-Z]*i`)

// compileProgram compiles a pattern. It calls spend before each step, and stops if that returns false.
func compileProgram(text string, spend func(cost int) bool) (*program, error) {
	cost := patternByteCost*len(text) + classCost*(strings.Count(text, `\p`)+strings.Count(text, `\P`))
	wide := strings.Contains(text, `\x{`) || strings.ContainsFunc(text, func(r rune) bool { return r > 0xFF })
	if wide && foldFlag.MatchString(text) {
		cost += foldedRangeCost * strings.Count(text, "-")
	}
	if !spend(cost) {
		return nil, errSchemasCost
	}
	parsed, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return nil, err
	}
	size, runes := sizeOf(parsed)
	if !spend(instructionCost*size + onePassCost) {
		return nil, errSchemasCost
	}
	compiled, err := syntax.Compile(parsed.Simplify())
	if err != nil {
		return nil, err
	}
	p := &program{text: text, instructions: len(compiled.Inst)}
	if p.instructions > maxPattern {
		return nil, fmt.Errorf("pattern of %d instructions, more than %d", p.instructions, maxPattern)
	}
	// The fastest matcher copies the character ranges into each instruction: 7 MiB for ^\pL{900}$. It is used only for a
	// pattern that begins with ^, so an empty group in front turns it off and changes no result.
	if 8*runes*p.instructions > onePassCost {
		text = "()" + text
	}
	p.Regexp, err = regexp.Compile(text)
	return p, err
}

// sizeOf returns at least the number of instructions of a parsed pattern, and the number of its characters and range ends.
func sizeOf(re *syntax.Regexp) (size, runes int) {
	size, runes = 2, len(re.Rune)
	switch re.Op {
	case syntax.OpLiteral:
		size = runes
	case syntax.OpCharClass, syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		size = 1
	case syntax.OpAlternate:
		size = len(re.Sub)
	}
	for _, sub := range re.Sub {
		s, r := sizeOf(sub)
		if re.Op == syntax.OpRepeat {
			s = s*max(re.Min, re.Max, 1) + max(re.Max-re.Min, 0)
		}
		size, runes = size+s, runes+r
	}
	return size, runes
}

// programs holds the patterns of one schema. Its copies share them. Only the first compilation writes to it.
type programs struct {
	byText map[string]*program
	budget *budget
}

func (all *programs) get(text string) (*program, error) {
	if p := all.byText[text]; p != nil {
		return p, nil
	}
	if all.budget == nil { // a later copy, which should find every pattern
		return compileProgram(text, func(int) bool { return true })
	}
	p, err := compileProgram(text, all.budget.spend)
	if err == nil {
		all.byText[text] = p
	}
	return p, err
}

package delivery

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// An error code looks much like an order id, so only its surroundings can tell the two apart. These rules work on words and
// the punctuation between them, which covers JSON, XML, forms and plain text alike, even if the response was cut short.

const (
	maxCodeBytes = 48
	// maxCodeDigits admits 0x80040217, but neither a Unix time nor a UUID.
	maxCodeDigits = 9
)

var (
	// codeName matches the end of a name, in snake case, whose value is an error code.
	codeName = regexp.MustCompile(`^(sub_?)?codes?$|(^|_)(errno|sqlstate|hresult|(err|error)_?(no|num|number)|` +
		`(err|error|fault|failure|exception|problem|status|result|reason|response|resp|return|ret|exit|decline|reject|rejection|` +
		`validation|detail|message|msg|api|app|internal|sql)_?(sub_?)?codes?)$`)

	// errorName matches a name whose value is either a code or a message. "errors" is left out, because it has a count or ids.
	errorName = regexp.MustCompile(`(^|_)(err|error|fault|status|reason)$`)

	// subjectName matches what a request is about. A code of such a thing, as in "zip code", differs from event to event.
	subjectName = regexp.MustCompile(`(^|_)(id|ref|reference|order|invoice|booking|item|product|sku|account|customer|user|employee|` +
		`zip|post|postal|area|country|sort|promo|coupon|discount|voucher|tracking|confirmation|verification|invalid)$`)

	// obviousCode matches the codes that need no name.
	obviousCode = regexp.MustCompile(`^(E|ERR|ERROR|ORA|AADSTS|PGRST)[-_]?\d{2,6}$`)

	dateOrAmount = regexp.MustCompile(`^\d{4}-\d\d-\d\d|^\d+\.\d\d$`)
	camelHump    = regexp.MustCompile(`([a-z])([A-Z])`)
)

// word is a run of letters, digits and "-_.@", with the text that separates it from its neighbours.
type word struct{ before, text, after string }

func wordsOf(text string) (words []word) {
	inWord := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.@", r) }

	for text != "" {
		fromWord := strings.TrimLeftFunc(text, func(r rune) bool { return !inWord(r) })
		gap := text[:len(text)-len(fromWord)]
		if n := len(words); n > 0 {
			words[n-1].after = gap
		}

		text = strings.TrimLeftFunc(fromWord, inWord)
		if fromWord != "" {
			words = append(words, word{before: gap, text: fromWord[:len(fromWord)-len(text)]})
		}
	}
	return words
}

// name returns the word in snake case, so that errorCode, Error-Code and error.code are one name.
func (w word) name() string {
	name := strings.ToLower(camelHump.ReplaceAllString(w.text, "${1}_$2"))
	return strings.ReplaceAll(strings.ReplaceAll(name, "-", "_"), ".", "_")
}

// labelOf returns the name of the word that introduces words[i], or "" if a new field begins with words[i].
func labelOf(words []word, i int) string {
	if i == 0 {
		return ""
	}

	isClosingTag := strings.HasSuffix(words[i-1].before, "</")
	if isClosingTag || strings.ContainsAny(words[i].before, ",;&}") {
		return ""
	}
	return words[i-1].name()
}

// isErrorCode reports whether words[i], which has a digit, says what has gone wrong.
func isErrorCode(words []word, i int) bool {
	w := words[i]
	value := strings.TrimRight(w.text, ".")
	beginsTime := (w.after == ":" || w.after == "/") && i+1 < len(words) && unicode.IsDigit(rune(words[i+1].text[0]))

	// Many APIs list their errors by item, as in "errors": {"ord-17": ...}.
	isKey := strings.HasPrefix(strings.TrimLeft(w.after, `\`), `":`)
	if beginsTime || isKey || !mayBeCode(value) {
		return false
	}

	label := labelOf(words, i)
	switch {
	case codeName.MatchString(label):
		// Look for "zip code" and for "product": {"code": ...}.
		gap := words[i-1].before
		qualified := strings.HasPrefix(label, "code") && (gap == " " || strings.Contains(gap, "{"))
		return !qualified || !subjectName.MatchString(labelOf(words, i-1))
	case obviousCode.MatchString(value):
		return !subjectName.MatchString(label) || strings.ContainsAny(w.before, "([")
	case errorName.MatchString(label):
		return isCodeRatherThanMessage(w, value)
	}
	return false
}

func mayBeCode(value string) bool {
	digits := 0
	for _, r := range value {
		if unicode.IsDigit(r) {
			digits++
		}
	}
	return len(value) <= maxCodeBytes && digits <= maxCodeDigits && !strings.Contains(value, "@") && !dateOrAmount.MatchString(value)
}

// isCodeRatherThanMessage judges the word after a name such as "error", where a message may also begin with an id.
func isCodeRatherThanMessage(w word, value string) bool {
	// "error": "P2002", and <error>P2002</error>
	opens := strings.HasSuffix(w.before, `"`) || strings.HasSuffix(w.before, ">")
	if opens && strings.IndexAny(w.after, `"\<`) == 0 {
		return true
	}

	// Error 1062 has occurred
	if slices.Contains([]string{" ", " #"}, w.before) {
		return value == strings.ToUpper(value)
	}

	// "error": 1062, but not "error: 4711 is no order"
	isNumber := !strings.ContainsFunc(value, unicode.IsLetter)
	return isNumber && w.after != " " && !strings.Contains(w.before, "\n")
}

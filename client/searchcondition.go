package client

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxPathNames limits the path of a condition that becomes an expression, because each name nests it further.
const maxPathNames = 6

var (
	celConstants = []string{"true", "false", "null"}
	celName      = regexp.MustCompile(`^[A-Za-z_]\w*$`)

	numberValue = regexp.MustCompile(`^-?(?:0|[1-9]\d*)(?:\.\d+)?$`)

	// A date has no time of day, because times don't sort as text once their zones or precisions differ.
	dateValue = regexp.MustCompile(`^\d{4}-\d\d(?:-\d\d)?$`)
)

// condition compares a field of the data with a value.
type condition struct {
	path     string // as in SearchOptions.Field
	operator string // =, !=, <, <=, > or >=
	value    string
}

// comparable reports whether the operator can be applied to the value.
func (c condition) comparable() bool {
	return c.operator == "=" || c.operator == "!=" || numberValue.MatchString(c.value) || dateValue.MatchString(c.value)
}

// expression returns the condition in CEL. Like SearchOptions.Field, it looks into lists, and takes a number in a string for
// that number. The user's text appears only in string literals, unless it is a plain name, a number or a constant.
func (c condition) expression() string {
	names := strings.Split(c.path, ".")

	// A node reports a field that no event has only if the expression reads it as data.NAME.
	if celName.MatchString(c.path) && c.path != "in" && !slices.Contains(celConstants, c.path) {
		return fmt.Sprintf("type(data) == map ? %s : %s", c.anyAt("data."+c.path, nil), c.anyAt("data", names))
	}
	if names[0] != "data" || len(names) == 1 {
		return c.anyAt("data", names)
	}

	// The path may begin with "data." as in a filter, or because the data has a field of that name.
	return fmt.Sprintf(`%s || (type(data) == map && "data" in data && %s)`, c.anyAt("data", names[1:]), c.anyAt(`data["data"]`, names[1:]))
}

// anyAt returns an expression that follows the names from a value, or from any of its items if it is a list.
func (c condition) anyAt(value string, names []string) string {
	item := "v" + strconv.Itoa(len(names))
	test := c.test(item)

	if len(names) > 0 {
		test = c.anyAt(item+"["+strconv.Quote(names[0])+"]", names[1:])

		// The last name may have dots of its own.
		if len(names) > 1 {
			dotted := strconv.Quote(strings.Join(names, "."))
			test = fmt.Sprintf("(%s in %s ? %s : %s)", dotted, item, c.anyAt(item+"["+dotted+"]", nil), test)
		}
		test = fmt.Sprintf("type(%s) == map && %s", item, test)
	}
	return fmt.Sprintf("(type(%[1]s) == list ? %[1]s : [%[1]s]).exists(%s, %s)", value, item, test)
}

// test returns an expression that compares a variable with the value.
func (c condition) test(variable string) string {
	text, isNumber := strconv.Quote(c.value), numberValue.MatchString(c.value)

	equal := variable + " == " + text
	if isNumber || slices.Contains(celConstants, c.value) {
		equal += " || " + variable + " == " + c.value
	}

	switch {
	case c.operator == "=":
		return equal
	case c.operator == "!=":
		return "!(" + equal + ")"
	case isNumber:
		return fmt.Sprintf("double(%s) %s %s", variable, c.operator, c.value)
	}

	// Dates in ISO 8601 sort as text. Cut the field to the length of the value, so that a day includes all of its times.
	return fmt.Sprintf("%s.substring(0, %d) %s %s", variable, len(c.value), c.operator, text)
}

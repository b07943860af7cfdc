package expr

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"

	"penstock/internal/delivery"
)

// These are the variables of webhook.classify. The expression cannot read the event, or else a producer could use it to
// test guesses about the destination's response.
const (
	varStatus  = "response.status"
	varHeaders = "response.headers"
	varBody    = "response.body"
)

var responseVariables = map[string]staticType{
	varStatus:  scalar(number),
	varHeaders: {kind: types.MapKind, item: types.StringKind},
	varBody:    scalar(unknown),
}

// classes has the results that webhook.classify may give, besides null.
var classes = map[string]delivery.Class{
	"success":                          delivery.ClassNone,
	delivery.ClassTransient.String():   delivery.ClassTransient,
	delivery.ClassRateLimited.String(): delivery.ClassRateLimited,
	delivery.ClassAuth.String():        delivery.ClassAuth,
	delivery.ClassPermanent.String():   delivery.ClassPermanent,
	delivery.ClassPoison.String():      delivery.ClassPoison,
}

var wantedClasses = "want null or one of " + strings.Join(slices.Sorted(maps.Keys(classes)), ", ")

// Response is a webhook's response, as a [Classifier] sees it.
type Response struct {
	Status int
	Header http.Header

	// Body is the whole body, unless BodyErr says why it could not be read. Viewers see the text of BodyErr.
	Body    []byte
	BodyErr error

	// Redact replaces the secrets in a text. The expression sees every string only after it has passed through here, so
	// its result cannot depend on a secret that the destination quotes.
	Redact func(string) string
}

// Classifier is a compiled webhook.classify. It is safe for concurrent use.
type Classifier struct{ value *Value }

// CompileClassifier prepares an expression. An error names the line and column in it.
func CompileClassifier(expression string) (*Classifier, error) {
	value, err := CompileValue(expression, responseClass)
	if err != nil {
		return nil, err
	}
	return &Classifier{value}, nil
}

// ReadsBody reports whether the expression mentions the body. If it does not, Classify needs no body.
func (c *Classifier) ReadsBody() bool { return c.value.readsBody }

// Classify returns the class of a response, which is delivery.ClassNone for a success. decided is false if the expression
// gives null or fails. An error begins with a line and a column, and never quotes the response.
func (c *Classifier) Classify(response Response) (class delivery.Class, decided bool, err error) {
	evaluation := &run{in: &Input{}, response: &responseInput{Response: response}}
	name, err := build(c.value, evaluation, func(_ *run, result any) (string, error) {
		if result == nil {
			return "", nil
		}
		name, _ := result.(string)
		if _, known := classes[name]; !known {
			return "", problem("the result is not a class; " + wantedClasses)
		}
		return name, nil
	})

	class, decided = classes[name]
	return class, decided, err
}

// checkClasses finds a misspelt class among the results that the text names.
func (c *checker) checkClasses(e ast.Expr) {
	if isCall(e, operators.Conditional) {
		for _, branch := range e.AsCall().Args()[1:] {
			c.checkClasses(branch)
		}
		return
	}
	if e.Kind() != ast.LiteralKind || e.AsLiteral() == types.NullValue {
		return
	}

	name, _ := e.AsLiteral().(types.String)
	if _, known := classes[string(name)]; !known {
		c.fail(e, fmt.Errorf("this is not a class; %s", wantedClasses))
	}
}

// responseInput converts the parts of a response on their first use.
type responseInput struct {
	Response

	headers map[string]any

	parsed   bool
	body     any
	parseErr error
}

// variable returns the value of one of responseVariables in the form of decoded JSON, which is what expressions work on.
func (in *responseInput) variable(name string) (any, error) {
	switch name {
	case varStatus:
		return json.Number(strconv.Itoa(in.Status)), nil
	case varHeaders:
		return in.headerMap(), nil
	}

	if !in.parsed {
		in.parsed = true
		in.body, in.parseErr = in.parseBody()
	}
	return in.body, in.parseErr
}

// headerMap returns the headers by their lower-case names. The values of a repeated header are joined, as RFC 9110
// allows.
func (in *responseInput) headerMap() map[string]any {
	if in.headers == nil {
		in.headers = make(map[string]any, len(in.Header))
		for name, values := range in.Header {
			in.headers[strings.ToLower(name)] = in.Redact(strings.Join(values, ", "))
		}
	}
	return in.headers
}

// parseBody parses the body as JSON whatever its content type, because many APIs label JSON as something else. It never
// returns errMissing, or else has() and optional fields would mistake an unreadable body for one that reports no errors.
func (in *responseInput) parseBody() (any, error) {
	if in.BodyErr != nil {
		return nil, problem(in.BodyErr.Error())
	}

	const byteOrderMark = "\uFEFF"
	decoder := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(in.Body, []byte(byteOrderMark))))
	decoder.UseNumber()

	var body any
	if err := decoder.Decode(&body); err != nil {
		return nil, errBodyNotJSON
	}
	if _, err := decoder.Token(); err != io.EOF { // A second value could hold the error.
		return nil, errBodyNotJSON
	}
	return in.redactValue(body)
}

const (
	errBodyNotJSON problem = "the body is not JSON"
	errSecretInKey problem = "a key of the body contains one of the emitter's secrets"
)

// redactValue returns a decoded value with the secrets in its strings and numbers replaced.
func (in *responseInput) redactValue(value any) (redacted any, err error) {
	switch value := value.(type) {
	case string:
		return in.Redact(value), nil

	case json.Number:
		if text := in.Redact(string(value)); text != string(value) {
			return text, nil
		}

	case []any:
		for i, item := range value {
			if value[i], err = in.redactValue(item); err != nil {
				return nil, err
			}
		}

	case map[string]any:
		for key, item := range value {
			// Under another name, a key such as "errors" would seem absent, and the failure would pass for a success.
			if in.Redact(key) != key {
				return nil, errSecretInKey
			}
			if value[key], err = in.redactValue(item); err != nil {
				return nil, err
			}
		}
	}
	return value, nil
}

package sqs

import (
	"crypto/md5"
	"encoding/binary"
	"encoding/hex"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	maxAttributes    = 10
	maxAttributeName = 256 // also of a data type
)

// messageAttributes are the attributes of one message, by name.
type messageAttributes map[string]messageAttribute

type messageAttribute struct {
	DataType    string
	StringValue string `json:",omitempty"`
	BinaryValue []byte `json:",omitempty"`
	// SQS has reserved these, and rejects them.
	StringListValues, BinaryListValues []string `json:",omitempty"`
}

func (m messageAttributes) size() (bytes int) {
	for name, a := range m {
		bytes += len(name) + len(a.DataType) + len(a.StringValue) + len(a.BinaryValue)
	}
	return bytes
}

func (m messageAttributes) check() error {
	if len(m) > maxAttributes {
		return InvalidValue.Errorf("MessageAttributes: %d, more than the limit of %d", len(m), maxAttributes)
	}
	for name, a := range m {
		if problem := a.problem(name); problem != "" {
			return InvalidValue.Errorf("MessageAttributes[%.256q]: %s", name, problem)
		}
		if _, taken := m[sentPrefix+name]; taken && describesEvent(name) {
			return InvalidValue.Errorf("MessageAttributes[%q]: it arrives as %s, which the message has too", name, sentPrefix+name)
		}
	}
	return nil
}

// sentPrefix marks an attribute that describes an event, but comes from the sender rather than from Penstock.
const sentPrefix = "sent-"

// describesEvent reports whether workers trust an attribute of this name to come from Penstock.
func describesEvent(name string) bool {
	return slices.Contains([]string{"ce-id", "ce-source", "ce-type", "ce-subject"}, strings.ToLower(name))
}

// asSent renames the attributes that describe an event, so that a worker can forward what it has received, but nobody can
// pose as the source of an event.
func (m messageAttributes) asSent() messageAttributes {
	if len(m) == 0 {
		return nil
	}

	renamed := make(messageAttributes, len(m))
	for name, a := range m {
		if describesEvent(name) {
			name = sentPrefix + name
		}
		renamed[name] = a
	}
	return renamed
}

var number = regexp.MustCompile(`^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)

// problem returns the reason why the attribute is invalid, or "" if it is valid.
func (a messageAttribute) problem(name string) string {
	base, _, _ := strings.Cut(a.DataType, ".")
	switch lower := strings.ToLower(name); {
	case !isName(name, maxAttributeName, "-_.") || strings.Contains("."+name+".", ".."):
		return "the name must be 1 to 256 letters, digits, '-' and '_', with single dots between them"
	case strings.HasPrefix(lower, "aws."), strings.HasPrefix(lower, "amazon."):
		return "names that begin with AWS. or Amazon. are reserved"
	case (base != "String" && base != "Number" && base != "Binary") || len(a.DataType) > maxAttributeName:
		return "DataType must be String, Number or Binary, perhaps with a dot and a label, in at most 256 bytes"
	case len(a.StringListValues)+len(a.BinaryListValues) > 0:
		return "lists of values are not supported"
	case base == "Binary" && (len(a.BinaryValue) == 0 || a.StringValue != ""):
		return "the type Binary needs a BinaryValue, and no StringValue"
	case base != "Binary" && (a.StringValue == "" || len(a.BinaryValue) > 0):
		return "the type " + base + " needs a StringValue, and no BinaryValue"
	case base == "Number" && (len(a.StringValue) > maxAttributeName || !number.MatchString(a.StringValue)):
		return "StringValue is not a number"
	case forbiddenAt(a.StringValue) >= 0, forbiddenAt(a.DataType) >= 0:
		return "it has " + forbiddenText
	}
	return ""
}

const forbiddenText = "invalid UTF-8, U+FFFE, U+FFFF, or a control character other than tab, CR and LF"

// forbiddenAt returns the offset of the first character that XML cannot carry, or -1.
func forbiddenAt(s string) int {
	// Skip the leading printable ASCII, which is most text and needs no decoding.
	plain := 0
	for plain < len(s) && s[plain]-' ' < utf8.RuneSelf-' ' {
		plain++
	}

	for i, r := range s[plain:] {
		i += plain
		control := r < ' ' && r != '\t' && r != '\n' && r != '\r'
		noncharacter := r == 0xFFFE || r == 0xFFFF
		invalid := r == utf8.RuneError && !strings.HasPrefix(s[i:], "\uFFFD")
		if control || noncharacter || invalid {
			return i
		}
	}
	return -1
}

// digest is MD5OfMessageAttributes, which SDKs verify. It is "" without attributes. For each, by name, it covers
//
//	| length u32be | name | length u32be | data type | 1, or 2 for binary | length u32be | value |
func (m messageAttributes) digest() string {
	if len(m) == 0 {
		return ""
	}

	sized := func(b []byte, s string) []byte { return append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...) }
	var b []byte
	for _, name := range slices.Sorted(maps.Keys(m)) {
		transport, value := byte(1), m[name].StringValue
		if value == "" {
			transport, value = 2, string(m[name].BinaryValue)
		}

		b = sized(b, name)
		b = sized(b, m[name].DataType)
		b = append(b, transport)
		b = sized(b, value)
	}
	return md5Of(b)
}

func md5Of(b []byte) string {
	sum := md5.Sum(b)
	return hex.EncodeToString(sum[:])
}

// asked reports whether a name matches one of a receive's patterns: All, the name itself, or a prefix with ".*".
func asked(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		prefix, open := strings.CutSuffix(p, ".*")
		return p == "All" || p == "*" || p == name || (open && strings.HasPrefix(name, prefix))
	})
}

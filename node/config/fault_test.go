package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const password = "Hunter2"

// textOfLoad returns everything that loading a configuration tells the operator.
func textOfLoad(t *testing.T, file string, environ []string, flags map[string]string) string {
	required := map[string]string{"node.id": "n1", "node.data_dir": "/data", "wal.storage": "disk"}
	for key, value := range required {
		if _, ok := flags[key]; !ok && !strings.Contains(file, key+":") {
			file += fmt.Sprintf("\n%s: %s\n", key, value)
		}
	}

	c, err := Load(write(t, file), environ, flags)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(c.Warnings())
}

func TestErrorsQuoteNoPasswordInsideAValue(t *testing.T) {
	for _, key := range schemaOf(new(Config)).order {
		for _, value := range []string{
			"https://user:" + password + "@host",
			"https://user:" + password + ",a b/#@host",
			"user:" + password + "@host:1",
			"https://host/?token=" + password,
			"password=" + password,
			"word " + password,
		} {
			require.NotContains(t, textOfLoad(t, fmt.Sprintf("%s: %q", key, value), nil, nil), password)
			require.NotContains(t, textOfLoad(t, fmt.Sprintf("%s: [a, %q]", key, value), nil, nil), password)
			require.NotContains(t, textOfLoad(t, "", []string{variable(key) + "=" + value}, nil), password)
			require.NotContains(t, textOfLoad(t, "", nil, map[string]string{key: value}), password)
		}

		require.NotContains(t, textOfLoad(t, key+": word\n  "+password, nil, nil), password, "a line that is indented too far")
		require.NotContains(t, textOfLoad(t, key+":\n- word\n  "+password, nil, nil), password, "the same in a list")
	}
}

func TestErrorsQuoteNoValueThatIsMisplaced(t *testing.T) {
	for file, key := range map[string]string{
		"emitters: {proxi: " + password + "}":          "emitters.proxi",
		"emitters: {proxy: 'h:1:u:" + password + "'}":  "emitters.proxy",
		"console: {client_secret: [" + password + "]}": "console.client_secret",
	} {
		text := textOfLoad(t, file, nil, nil)
		require.Contains(t, text, key)
		require.NotContains(t, text, password)
	}

	text := textOfLoad(t, "", nil, map[string]string{"console.client_secrt": password})
	require.Contains(t, text, "console.client_secrt")
	require.NotContains(t, text, password)
}

// The error of opening such a file would quote its whole name.
func TestALineThatIsIndentedTooFarNeverBecomesPartOfAPath(t *testing.T) {
	for _, file := range []string{
		"auth.tokens: ${file:/a\n  " + password + "}",
		"dead_letter.directory: /a  \r\n\r\n  " + password,
		"emitters.secret_dirs:\n- /a\n  " + password,
	} {
		text := textOfLoad(t, file, nil, nil)
		require.Contains(t, text, "check the indentation of the next line")
		require.NotContains(t, text, password)
	}

	for _, file := range []string{"dead_letter.directory: /a /a", "emitters.secret_dirs: /a,\n  /b", "dead_letter.directory: '/a\n  b'"} {
		require.NotContains(t, textOfLoad(t, file, nil, nil), "indentation")
	}
}

"""Every `pattern` of the document means the same in JavaScript and in Python."""

import json
import re
import subprocess
import warnings

import pytest

# Reads pairs of a pattern and a text, and prints whether each matches. A pattern that does not compile throws.
JAVASCRIPT = """
const pairs = JSON.parse(require("node:fs").readFileSync(0, "utf8"));
console.log(JSON.stringify(pairs.map(([pattern, text]) => new RegExp(pattern, process.argv[1]).test(text))));
"""

# Every form of a duration, which docs/reference/cli.md describes.
DURATIONS = ["0", "30s", "1h 30MIN", "PT30S", "pt1.5h", "P1W2D", "P1DT2H", "01:30:00", "2-12"]
NO_DURATIONS = ["", "30", "PT", "PT30S]", "P1X", "soon"]


def in_python(pairs):
    # Python only warns of a nested character class.
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        return [bool(re.search(pattern, text)) for pattern, text in pairs]


def in_javascript(pairs, flags=""):
    done = subprocess.run(["node", "--eval", JAVASCRIPT, flags], input=json.dumps(pairs), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def in_javascript_with_unicode(pairs):
    return in_javascript(pairs, "u")


@pytest.fixture(params=[in_python, in_javascript, in_javascript_with_unicode])
def matches(request):
    return request.param


def objects_in(value):
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for inner in value:
            yield from objects_in(inner)


def patterns_for(document, schema, value):
    """Pairs each text in `value` with the pattern that `schema` has for it."""
    if "$ref" in schema:
        yield from patterns_for(document, document["components"]["schemas"][schema["$ref"].split("/")[-1]], value)
    for part in schema.get("allOf", []) + schema.get("anyOf", []) + schema.get("oneOf", []):
        yield from patterns_for(document, part, value)

    if isinstance(value, str) and "pattern" in schema:
        yield schema["pattern"], value
    elif isinstance(value, list):
        for item in value:
            yield from patterns_for(document, schema.get("items", {}), item)
    elif isinstance(value, dict):
        for key, member in value.items():
            yield from patterns_for(document, schema.get("propertyNames", {}), key)
            inner = schema.get("properties", {}).get(key) or schema.get("additionalProperties") or {}
            yield from patterns_for(document, inner, member)


def test_every_pattern_compiles(document, matches):
    patterns = {schema["pattern"] for schema in objects_in(document) if isinstance(schema.get("pattern"), str)}

    assert len(matches([(pattern, "") for pattern in patterns])) == len(patterns) > 10


def test_every_pattern_accepts_its_examples(document, matches):
    pairs = []
    for owner in objects_in(document):
        examples = [*owner.get("examples", []), *([owner["example"]] if "example" in owner else [])]
        # A parameter has its example beside its schema.
        pairs += [pair for example in examples for pair in patterns_for(document, owner.get("schema", owner), example)]

    assert len(pairs) > 10
    assert not [pair for pair, is_match in zip(pairs, matches(pairs), strict=True) if not is_match]


def test_the_pattern_of_a_duration_accepts_every_form_and_nothing_else(document, matches):
    pattern = document["components"]["schemas"]["PutJob"]["properties"]["lease"]["pattern"]
    texts = DURATIONS + NO_DURATIONS

    results = matches([(pattern, text) for text in texts])
    assert [text for text, is_match in zip(texts, results, strict=True) if is_match] == DURATIONS

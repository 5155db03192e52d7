"""Tests that normalization and the list of intended differences hide nothing else."""

import unittest
from dataclasses import replace
from typing import Any

from comparison import REQUEST_PATH, Rule, compare, load_rules
from documentation import PAGE, replace_table
from normalizer import Normalizer, reduce_response
from transcript import FAILURE, Step, Transcript

RULE = Rule(api="Api", path="Count", kafka="1", altair="2", reason="A reason.")


def transcript(*responses: Any, ordered: bool = False) -> Transcript:
    normalize = Normalizer("prefix").normalize
    return [
        Step("Api v1 {}", normalize(reduce_response(item, (), ()), ordered=ordered)) for item in responses
    ]


def paths(kafka: Transcript, altair: Transcript, *rules: Rule) -> list[str]:
    return [difference.path for _, difference in compare("area/0", kafka, altair, list(rules)).unlisted]


class ComparisonTest(unittest.TestCase):
    def test_nested_differences_are_found(self) -> None:
        topic = {"Name": "a", "ErrorCode": "NONE", "Count": 1}
        for topics, path in [
            ([topic | {"Count": 2}], "Topics[a].Count"),
            ([topic | {"ErrorCode": "INVALID_REQUEST"}], "Topics[a].ErrorCode"),
            ([topic, topic], "Topics[a']"),
            ([], "Topics[a]"),
            (None, "Topics"),
        ]:
            self.assertEqual(paths(transcript({"Topics": [topic]}), transcript({"Topics": topics})), [path])

    def test_order_matters_only_on_request(self) -> None:
        items = [{"Name": "a"}, {"Name": "b"}]
        self.assertFalse(paths(transcript(items), transcript(items[::-1])))
        self.assertTrue(paths(transcript(items, ordered=True), transcript(items[::-1], ordered=True)))

    def test_generated_ids_keep_their_identity(self) -> None:
        kafka = transcript({"ProducerId": 1}, {"ProducerId": 1})
        for second, expected in [(7, []), (8, ["ProducerId"]), (-1, ["ProducerId"])]:
            self.assertEqual(paths(kafka, transcript({"ProducerId": 7}, {"ProducerId": second})), expected)

    def test_every_field_of_a_rule_must_match(self) -> None:
        kafka, altair = transcript({"Count": 1}), transcript({"Count": 2})
        self.assertEqual(paths(kafka, altair, RULE), [])
        for name in ("api", "path", "kafka", "altair", "request", "sequence"):
            change: dict[str, Any] = {name: "ount"}
            self.assertEqual(paths(kafka, altair, replace(RULE, **change)), ["Count"], name)

    def test_later_steps_are_compared_or_counted(self) -> None:
        kafka, altair = transcript({"Count": 1}, {"Count": 1}), transcript({"Count": 2}, {"Count": 22})
        self.assertEqual(paths(kafka, altair, RULE), ["Count"])
        self.assertEqual(compare("", kafka, altair, [replace(RULE, diverges=True)]).skipped_steps, 1)

    def test_no_rule_allows_a_stale_recording_or_an_exception(self) -> None:
        anything, failure = Rule(".*", ".*", ".*", ".*", ""), [Step(FAILURE, "traceback")]
        for altair in ([Step("Api v2 {}", {})], [], transcript({}, {})):
            self.assertEqual(paths(transcript({}), altair, anything), [REQUEST_PATH])
        self.assertEqual(paths(failure, failure, anything), [FAILURE])

    def test_documentation_lists_the_intended_differences(self) -> None:
        page, rules = PAGE.read_text(), load_rules()
        self.assertTrue(
            page == replace_table(page, rules), "run cluster-test/kafka/differential/documentation.py"
        )
        self.assertNotEqual(page, replace_table(page, [*rules, RULE]))

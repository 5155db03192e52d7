"""Tests of the enumeration of link faults."""

import unittest
from itertools import combinations

from shapes import ALIASES, LINKS, ROLES, Shape, list_shapes


class ShapeTest(unittest.TestCase):
    """Compares the shapes with all sets of links."""

    def test_each_fault_with_a_connected_pair_has_exactly_one_shape(self) -> None:
        """Only X and Y are interchangeable."""
        shapes = list_shapes()
        for count in range(1, len(LINKS) + 1):
            for links in map(frozenset, combinations(LINKS, count)):
                has_pair = any(links.isdisjoint([f"{a}>{b}", f"{b}>{a}"]) for a, b in combinations(ROLES, 2))
                matches = [shape for shape in shapes if Shape(links) in (shape, shape.mirror())]
                self.assertEqual(len(matches), int(has_pair), links)

    def test_names_are_unique(self) -> None:
        """Four of the 20 sets of links are symmetric, and need no variant by packet direction."""
        names = {shape.name for shape in list_shapes()}
        self.assertEqual((len(names), len(list_shapes())), (36, 36))
        self.assertLessEqual(set(ALIASES.values()), names)

    def test_link_lists_are_parsed(self) -> None:
        """A list must leave a majority."""
        self.assertEqual(Shape.parse("x>c,X>Y").name, "broker-no-outbound")
        self.assertEqual(Shape.parse("packets:C>Y"), Shape(frozenset(["C>Y"]), by_packet=True))
        for text in ["", "X>X", "cut", "X>Y,Y>C,C>X"]:
            self.assertRaises(ValueError, Shape.parse, text)

"""Parses command lines."""

import argparse
from collections.abc import Callable, Iterable

Options = argparse.Namespace


def argument_parser(description: str | None, **defaults: int | float | str) -> argparse.ArgumentParser:
    """Returns a parser with an option for each of `defaults`, which also gives the option's type."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in defaults.items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=type(default), default=default)
    return parser


def one_of(names: Iterable[str]) -> Callable[[str], str]:
    """Returns the type of a positional argument that may be absent, for which argparse's `choices` does not work."""

    def parse(name: str) -> str:
        if name not in names:
            raise argparse.ArgumentTypeError(f"{name} is not one of {', '.join(names)}")
        return name

    return parse

"""The rules that every story and every history must keep."""

from enum import Enum


class Rule(Enum):
    SURVIVAL = "What was acknowledged, and lies on a member that answers, survives unless its loss was unavoidable."
    ONE_HISTORY = "Two hosts that can reach each other do not both go on accepting changes for different histories."
    ADVICE = "Advice is never refused, and leads to OK within a few steps."
    SCREEN = "The screen of `status` shows what its JSON has."
    KNOWN_CAUSE = "No loss is offered while a harmless cause that the host can know explains the fault."
    TRUE_OK = "A host that says OK has the data, accepts changes, and has its checks decided."
    # Only histories check the following rules.
    BAD_ARGUMENTS = "A command with bad arguments is refused, and changes nothing."
    GOAL = "A command that is run again finishes its work, or says that it is done."
    TRUE_ERROR = "An exit code tells the truth about whether the command was applied."
    TOLERANCE = "Once a command has succeeded, a majority of the voters can remove a host that dies."
    CLEARED = "A host that has left can be returned to its previous state."


class Violation(Exception):
    def __init__(self, rule: Rule, text: str) -> None:
        super().__init__(text)
        self.rule = rule

"""Type checkers know every setting. tests/objects/mistakes.py has the misspelled ones that they must find."""

import dataclasses
from typing import get_args

from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.quarantine.settings import QuarantineSettings
from raftcluster.mail.setting_names import GreylistSetting, QuarantineSetting


def test_every_setting_has_its_name_in_the_type():
    without_effect = {"ack", "lab"}
    assert set(get_args(GreylistSetting)) == {each.name for each in dataclasses.fields(Settings)} - without_effect
    assert get_args(QuarantineSetting) == QuarantineSettings._fields

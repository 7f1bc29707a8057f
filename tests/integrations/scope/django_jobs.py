"""A Django task must be importable."""

from postroom.integrations.django.tasks import base

scenario = None


@base.task
def run(name):
    scenario.run(name)

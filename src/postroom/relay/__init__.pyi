from .options import RelayOptions as RelayOptions
from .publisher import RelayBroker as RelayBroker
from .relay import Relay as Relay
from .results import Step as Step

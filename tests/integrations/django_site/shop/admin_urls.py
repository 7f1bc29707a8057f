"""The default admin site, and one that redacts and offers only replay."""

from dataclasses import replace

from django.contrib import admin
from django.urls import path

from postroom.integrations.django.admin import DeadLetter, DeadLetterAdmin


class RedactingAdmin(DeadLetterAdmin):
    actions = ("replay",)
    list_per_page = 2

    def redact(self, request, message):
        if request.user.is_superuser:
            return message
        return replace(message, payload=b"hidden", headers={})


support = admin.AdminSite(name="support")
support.register(DeadLetter, RedactingAdmin)
admin.site.add_action(lambda *_: None, "export")

urlpatterns = [path("admin/", admin.site.urls), path("support/", support.urls)]

"""The projects that the guide on testing an application refers to. Each sells its last item twice."""

# A cluster of three members. docs/containers.md has the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: dmt
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
images:
  # Build docs/docker/Dockerfile, push it to your registry, and name it here.
  - name: dmt
    newName: registry.example.org/dmt
    newTag: 0.12.0
